"""usage: replicas.py    (CLUSTER_NODE=host:port)
Writes keys and reads them back from replicas, which may be a moment behind. All are in one slot, so that `run` can tell by the
nodes' figures who answered."""

import os
import time

from redis.cluster import LoadBalancingStrategy, RedisCluster

PATIENCE_S = 5
HOST, PORT = os.environ["CLUSTER_NODE"].split(":")

for options in ({"read_from_replicas": True}, {"load_balancing_strategy": LoadBalancingStrategy.ROUND_ROBIN_REPLICAS}):
    client = RedisCluster(host=HOST, port=int(PORT), decode_responses=True, **options)
    for value in map(str, range(20)):
        for key in (f"{{read}}:{n}" for n in range(20)):
            assert client.set(key, value)
            end = time.monotonic() + PATIENCE_S
            while client.get(key) != value:
                assert time.monotonic() < end, f"{key} is not {value} within {PATIENCE_S} s"
                time.sleep(0.001)
    assert len(client.get_primaries()) == 3 and len(client.get_replicas()) == 3, client.get_nodes()
    client.close()
    print(f"ok - reads what it has written, with {next(iter(options))}")
