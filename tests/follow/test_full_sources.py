"""A source at `maxmemory`, whose writers take all room that is made, can be backed up and moved."""

import contextlib
import itertools

import pytest

from gate import Gate
from harness import Redis, RedisCluster, Server, Slotcast, follow, slotcast
from moves import advised, assert_unharmed, churn, fill, following, obey
from resp import ReplyError

SMALL_CACHE = ("--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru")
DEFAULT_BACKLOGS = {"redis7": "1mb", "redis8": "1mb", "valkey": "10mb"}
NAMES = itertools.count()


def fill_up(server: Server) -> None:
    """Writes until it evicts or refuses."""
    before = server.info()["evicted_keys"]
    with server.connect() as client, contextlib.suppress(ReplyError):
        while server.info("stats")["evicted_keys"] == before:
            for name in itertools.islice(NAMES, 50):
                client.call("SET", f"k{name}", "x" * 30_000, "EX", 9000)


def full_server(kind: str, policy: str, size: str) -> Redis:
    server = Redis(kind, "--maxmemory", size, "--maxmemory-policy", policy, "--repl-backlog-size", DEFAULT_BACKLOGS[kind])
    fill_up(server)
    return server


def move_while_full(source: Redis, target: Slotcast) -> None:
    fill_up(source)
    following(source, target)
    fill_up(source)
    # With room, the source evicts no key between the cutover and the comparison.
    source.call("CONFIG", "SET", "min-replicas-to-write", 99, "maxmemory", "200mb")
    follow(source, target, "--finish").ends(0)
    follow(source, target, "--verify").ends(0, "no difference")


def test_a_source_that_refuses_writes_already_is_moved() -> None:
    move_while_full(full_server("redis7", "noeviction", "4mb"), Slotcast())


@pytest.mark.long
def test_full_caches_keep_their_default_backlog() -> None:
    for kind, policy, size in [("valkey", "allkeys-lru", "40mb"), ("redis8", "volatile-lru", "8mb")]:
        source, target = full_server(kind, policy, size), Slotcast()
        [command] = advised(follow(source, target, "--check").ends(0), "would evict about")
        assert "repl-backlog-size" not in command
        source.call(*command)
        move_while_full(source, target)


@pytest.mark.long
def test_the_remedy_of_a_refusal_holds_when_the_source_fills_up_again() -> None:
    for policy in ("noeviction", "allkeys-lru"):
        source, target = full_server("valkey", policy, "8mb"), Slotcast()
        obey(source, follow(source, target).ends(1, "counts against its maxmemory"))
        move_while_full(source, target)


def test_advice_takes_neither_a_filled_backlog_nor_the_limit_away() -> None:
    source, target = Redis("redis7", *SMALL_CACHE, "--repl-backlog-size", "1mb"), Slotcast()
    following(source, target).kill()
    source.call("CONFIG", "SET", "repl-backlog-size", "64mb")
    churn(source, 6)
    said = follow(source, target, "--check").ends(0)
    assert advised(said) == [["CONFIG", "SET", "repl-backlog-size", "6mb"]]
    obey(source, said)
    churn(source, 8)
    assert_unharmed(source)
    follow(source, target, "--abort").ends(0, "maxmemory (now 12mb)")


def test_a_user_that_may_not_scan_gets_its_backup() -> None:
    cache = Redis("redis7", *SMALL_CACHE)
    fill(cache, 1)
    cache.call("ACL", "SETUSER", "default", "-scan")
    said = slotcast("backup", cache.url, "saved").ends(0, "100 keys")
    assert "not from one moment" not in said
    obey(cache, said)
    churn(cache, 14)
    assert_unharmed(cache)


def test_a_cluster_without_room_for_backlogs_gets_its_backup() -> None:
    cluster = RedisCluster("redis7", *SMALL_CACHE)
    for key in "abc":
        cluster.call("SET", key, 1)
    said = slotcast("backup", cluster.url, "first").ends(0, "3 keys")
    for node in cluster.nodes:
        obey(node, said, f":{node.port}")
    assert "maxmemory" not in slotcast("backup", cluster.url, "second").ends(0, "3 keys")


class StrictProxy(Gate):
    """Refuses SYNC, and hangs up on MEMORY."""

    def replacement(self, words: list[bytes]) -> bytes:
        if words[0] == b"MEMORY":
            raise ConnectionAbortedError
        return super().replacement([b"WITHHELD"] if words == [b"SYNC"] else words)


def test_a_scan_does_without_sizes_that_a_proxy_withholds() -> None:
    cache = Redis("redis7", "--maxmemory", "200mb")
    fill(cache, 1)
    slotcast("backup", StrictProxy(cache.port).url, "saved").ends(0, "100 keys", "scanned one by one")
