"""usage: pytest newcomer.py    What plain clients meet on the default three shards, and that the remedy which they are told works.
It brings its own cluster, and the tests build on each other."""

import pytest
import redis
from django.core.cache.backends.redis import RedisCache

from clusters import ScriptedCluster
from waiting import wait_until

REMEDY = "CLUSTER ARRANGE SHARDS 1"
cluster = ScriptedCluster(plain=True)
URL = f"redis://127.0.0.1:{cluster.standalone_port(2)}"


def pipeline() -> None:
    assert redis.Redis.from_url(URL).pipeline().set("a", 1).set("b", 2).execute() == [True, True]


def set_many() -> None:
    cache = RedisCache(URL, {})
    cache.set_many({"a": 1, "b": 2})
    assert cache.get_many(["a", "b"]) == {"a": 1, "b": 2}


def database_one() -> None:
    assert redis.Redis.from_url(f"{URL}/1").set("a", 1) is True


@pytest.fixture(scope="module", autouse=True)
def running_cluster():
    with cluster:
        yield


def test_errors_and_the_script_name_the_remedy() -> None:
    for call in (pipeline, set_many):
        error = pytest.raises(redis.ResponseError, call).value
        assert (type(error), REMEDY in str(error)) == (redis.exceptions.ClusterCrossSlotError, True)
    words = str(pytest.raises(redis.ResponseError, database_one).value)
    assert words.startswith("SELECT is not allowed in cluster mode") and REMEDY in words, words
    assert f"redis-cli -p {cluster.standalone_port(1)} {REMEDY}" in cluster.script("up")


def test_the_remedy_works_at_the_same_port() -> None:
    client = redis.Redis.from_url(URL)
    keys = {f"key:{number}": str(number).encode() for number in range(100)}
    client.mset(keys)
    client.execute_command(*REMEDY.split())
    wait_until("no step is left", lambda: not client.execute_command("CLUSTER", "ARRANGE"), 45, pause=0.02, tolerated=())
    assert client.mget(keys) == list(keys.values())
    for call in (pipeline, set_many, database_one):
        call()


def test_the_cluster_comes_up_again_with_one_shard() -> None:
    cluster.script("down")
    assert "\n1 shard: " in cluster.script("up")
    assert redis.Redis.from_url(f"{URL}/1").get("a") == b"1"
    assert redis.Redis.from_url(URL).execute_command("CLUSTER", "ARRANGE") == []
