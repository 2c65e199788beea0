"""docs/concepts.md: what database 0 and a numbered one take on three shards."""

from checks import Check, has_field, has_key, prints

CHECKS = [
    Check("rename a b", "there are three shards", has_field("-p 7001", "cluster_shards:3")),
    Check("rename a b", "cluster clients find the renamed key", has_key("-p 7003", "b", "1")),
    Check("rename a b", "every node has the numbered database", prints("redis-cli -p 7102 -n 1 lindex active 0", "job")),
    Check("rename a b", "the Sentinel port is the table's", prints("redis-cli -p 7201 role | sed -n 1p", "sentinel")),
]
