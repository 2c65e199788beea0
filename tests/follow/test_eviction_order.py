"""The tools that read all values leave a server's idle times, and its keys, as they are."""

import base64
import random
import threading

import pytest

from gate import Gate
from harness import Redis, Server, Slotcast, caught_up, follow, slotcast, wait
from moves import assert_unharmed, churn, cut_over, fill, following, leave_free, obey

CACHE = ("--maxmemory", "200mb", "--maxmemory-policy", "allkeys-lru")
IDLE_S = 5000


def fill_with_idle_keys(server: Server) -> None:
    server.pipeline([("SET", 0, 0.5), ("HSET", 1, "f", 1), ("XADD", 2, "1-1", "f", 1)])
    for key in range(3):
        script = "redis.call('restore', KEYS[1], 0, redis.call('dump', KEYS[1]), 'replace', 'idletime', ARGV[1])"
        server.call("EVAL", script, 1, key, 2 * IDLE_S)


def assert_idle(*servers: Server) -> None:
    for server in servers:
        times = server.pipeline(("OBJECT", "IDLETIME", key) for key in range(3))
        assert min(times) > IDLE_S, f"{server.folder.name}: {times}"


def reads_are_no_uses(kind: str) -> None:
    redis, node = Redis(kind, *CACHE), Slotcast(*CACHE)
    fill_with_idle_keys(redis)
    following(redis, node)
    cut_over(redis, node)
    assert_idle(redis, node)
    redis.call("CONFIG", "SET", "min-replicas-to-write", 0)
    following(node, redis, "--by-scan", "--overwrite").kill()
    following(redis, Slotcast(), "--by-scan").kill()
    slotcast("status", node.url).ends(0)
    for server in (redis, node):
        slotcast("backup", server.url, "whole").ends(0)
        server.call("ACL", "SETUSER", "default", "-sync")
        slotcast("backup", server.url, "scanned").ends(0, "scanned one by one")
    assert_idle(redis, node)


def test_reads_are_no_uses_at_either_end() -> None:
    reads_are_no_uses("valkey")


@pytest.mark.long
def test_reads_are_no_uses_in_redis_8() -> None:
    reads_are_no_uses("redis8")


def test_reads_that_must_count_are_announced() -> None:
    source, target = Redis("redis8", *CACHE), Slotcast()
    source.call("ACL", "SETUSER", "default", "-client|no-touch")
    said = follow(source, target, "--by-scan", "--check").ends(0, "changes what allkeys-lru evicts")
    source.call("ACL", "SETUSER", "default", said.split("give its user ")[1].split()[0])
    fill_with_idle_keys(source)
    assert "evicts next" not in following(source, target, "--by-scan").output()
    assert_idle(source)


def nearly_full_cache() -> Redis:
    cache = Redis("redis7", *CACHE, "--latency-tracking", "no")
    cache.pipeline(("SET", n, base64.b64encode(random.randbytes(45_000))) for n in range(60))
    leave_free(cache, 800)
    return cache


def test_replies_fit_into_the_free_memory() -> None:
    source, target = nearly_full_cache(), Slotcast()
    following(source, target, "--by-scan")
    follow(source, target, "--verify").ends(0, "no difference")
    assert_unharmed(source)


def test_a_backup_leaves_no_backlog_that_would_evict() -> None:
    cache = nearly_full_cache()
    said = slotcast("backup", cache.url, "first").ends(0, "60 keys")
    churn(cache, 3)
    assert_unharmed(cache)
    obey(cache, said, "SYNC was not sent")
    assert "not from one moment" not in slotcast("backup", cache.url, "second").ends(0, "60 keys")
    churn(cache, 3)
    assert_unharmed(cache)


def test_a_redis_that_refuses_writes_is_backed_up() -> None:
    full, target = Redis(), Slotcast()
    fill(full, 1)
    leave_free(full, -500)
    assert "not from one moment" not in slotcast("backup", full.url, "whole").ends(0, "100 keys", "CONFIG SET")
    full.call("ACL", "SETUSER", "default", "-sync")
    backup = slotcast("backup", full.url, "saved")
    backup.ends(0, "100 keys", "scanned one by one")
    slotcast("restore", backup.folder / "saved", target.url).ends(0)
    follow(full, target, "--verify").ends(0, "no difference")


def test_invalidations_do_not_pile_up_while_the_target_stands_still() -> None:
    source, target = Redis(), Slotcast()
    gate, is_held, is_open = Gate(target.port), threading.Event(), threading.Event()
    tool = following(source, gate.url, "--by-scan")
    gate.holds = lambda _: is_held.set() or not is_open.wait()
    wait("the tool waits for the target", is_held.is_set)
    with source.connect() as client:
        for _ in range(120):
            client.call("INCR", "k" * 100_000)
    wait("the source has sent them all", lambda: " omem=0 " in source.call("CLIENT", "LIST", "TYPE", "pubsub"))
    is_open.set()
    caught_up(source, target, tool)
    assert target.call("GET", "k" * 100_000) == "120" and "scanning again" not in tool.output()
