"""docs/concepts.md: a running cluster is merged into one shard."""

from checks import Check, eventually, has_field, has_key, prints

AWAIT_MERGE = "\n".join(eventually(has_field(f"-p {port}", "cluster_shards:1")) for port in (7001, 7002, 7003))

CHECKS = [
    Check("arrange shards 1", "the shards are merged", AWAIT_MERGE),
    Check("cluster_shards:1", "the key has survived", has_key("-p 7103", "b", "1")),
    Check("cluster_shards:1", "there are further databases", prints("redis-cli -p 7102 select 1", "OK")),
    Check("cluster_shards:1", "the Sentinel port is the table's", prints("redis-cli -p 7201 role | sed -n 1p", "sentinel")),
]
