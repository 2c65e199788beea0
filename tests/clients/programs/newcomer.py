"""usage: pytest newcomer.py    What plain clients meet on the default three shards, and that the remedies which they are told work.
It brings its own cluster, and the tests build on each other."""

import pytest
import redis
from django.core.cache.backends.redis import RedisCache

from clusters import ScriptedCluster
from waiting import wait_until

MERGE = "CLUSTER ARRANGE SHARDS 1"
cluster = ScriptedCluster(plain=True)
URL = f"redis://127.0.0.1:{cluster.standalone_port(2)}"


def use_as_queue(url: str) -> None:
    client = redis.Redis.from_url(url)
    assert client.eval("return redis.call('rpush', KEYS[2], 'job')", 2, "id", "waiting") == 1
    assert client.blmove("waiting", "active", 1) == b"job"


@pytest.fixture(scope="module", autouse=True)
def running_cluster():
    with cluster:
        yield


def test_transactions_and_renames_work() -> None:
    client = redis.Redis.from_url(URL)
    assert client.pipeline().set("a", 1).set("b", 2).execute() == [True, True]
    assert client.rename("a", "c") and client.mget("a", "b", "c") == [None, b"2", b"1"]
    cache = RedisCache(URL, {})
    cache.set_many({"a": 1, "b": 2})
    assert cache.get_many(["a", "b"]) == {"a": 1, "b": 2}


def test_a_queue_is_told_the_remedies() -> None:
    error = pytest.raises(redis.exceptions.ClusterCrossSlotError, use_as_queue, URL).value
    assert "/1" in str(error) and MERGE in str(error), error
    assert f"redis://127.0.0.1:{cluster.standalone_port(1)}/1" in cluster.script("up")


def test_a_numbered_database_takes_the_queue() -> None:
    use_as_queue(f"{URL}/1")


def test_so_does_database_0_after_a_merge_at_the_same_port() -> None:
    client = redis.Redis.from_url(URL)
    keys = {f"key:{number}": str(number).encode() for number in range(100)}
    client.mset(keys)
    client.execute_command(*MERGE.split())
    wait_until("no step is left", lambda: not client.execute_command("CLUSTER", "ARRANGE"), 45, pause=0.02, tolerated=())
    assert client.mget(keys) == list(keys.values())
    use_as_queue(URL)


def test_the_cluster_comes_up_again_with_one_shard() -> None:
    cluster.script("down")
    assert "\n1 shard: " in cluster.script("up")
    assert redis.Redis.from_url(f"{URL}/1").lrange("active", 0, -1) == [b"job"]
    assert redis.Redis.from_url(URL).execute_command("CLUSTER", "ARRANGE") == []
