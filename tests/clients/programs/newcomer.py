"""usage: newcomer.py    What plain clients meet on the default three shards, and that the remedy which they are told works.
It brings its own cluster, and the tests build on each other."""

import sys
from collections.abc import Callable
from pathlib import Path

import redis
from django.core.cache.backends.redis import RedisCache
from tap import equal, eventually, run, test

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "scripts/lib"))
from clusters import ScriptedCluster

REMEDY = "CLUSTER ARRANGE SHARDS 1"
cluster = ScriptedCluster(plain=True)
URL = f"redis://127.0.0.1:{cluster.standalone_port(2)}"


def pipeline() -> None:
    equal(redis.Redis.from_url(URL).pipeline().set("a", 1).set("b", 2).execute(), [True, True])


def set_many() -> None:
    cache = RedisCache(URL, {})
    cache.set_many({"a": 1, "b": 2})
    equal(cache.get_many(["a", "b"]), {"a": 1, "b": 2})


def database_one() -> None:
    equal(redis.Redis.from_url(f"{URL}/1").set("a", 1), True)


def refusal(call: Callable[[], None]) -> redis.ResponseError:
    try:
        call()
    except redis.ResponseError as error:
        return error
    raise AssertionError("it is not refused")


@test
def errors_and_the_script_name_the_remedy() -> None:
    for call in (pipeline, set_many):
        error = refusal(call)
        equal((type(error), REMEDY in str(error)), (redis.exceptions.ClusterCrossSlotError, True))
    words = str(refusal(database_one))
    assert words.startswith("SELECT is not allowed in cluster mode") and REMEDY in words, words
    assert f"redis-cli -p {cluster.standalone_port(1)} {REMEDY}" in cluster.script("up")


@test
def the_remedy_works_at_the_same_port() -> None:
    client = redis.Redis.from_url(URL)
    keys = {f"key:{number}": str(number).encode() for number in range(100)}
    client.mset(keys)
    client.execute_command(*REMEDY.split())
    eventually(lambda: not client.execute_command("CLUSTER", "ARRANGE"), "no step is left")
    equal(client.mget(keys), list(keys.values()))
    for call in (pipeline, set_many, database_one):
        call()


@test
def the_cluster_comes_up_again_with_one_shard() -> None:
    cluster.script("down")
    assert "\n1 shard: " in cluster.script("up")
    equal(redis.Redis.from_url(f"{URL}/1").get("a"), b"1")
    equal(redis.Redis.from_url(URL).execute_command("CLUSTER", "ARRANGE"), [])


with cluster:
    sys.exit(run())
