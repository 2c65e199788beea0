"""A stream keeps its idempotent producers and its nacked entries on every way into slotcast, through it, and out."""

import shutil

import pytest

from details import dump
from harness import Redis, Side, Slotcast, SlotcastCluster, caught_up, follow, slotcast, wait
from streams import FUTURE, assert_works, enlarge, fill, send, state


def move(source: Redis | Slotcast, target: Side, *flags: str) -> None:
    """Moves the source's streams, and one that is written meanwhile."""
    fill(source, "copied")
    keys = [*source.call("KEYS", "*"), "followed"]
    tool = follow(source, target, *flags)
    tool.wait_for("following")
    fill(source, "followed")
    caught_up(source, target, tool)
    follow(source, target, "--verify").ends(0)
    follow(source, target, "--finish", *(flags or ["--strict"])).ends(0)
    for key in keys:
        assert_works(target, key, state(source, key))


def test_they_are_followed() -> None:
    source = Redis("redis8")
    fill(source, "large")
    enlarge(source, "large", 2600, "v")
    move(source, Slotcast("--proto-max-bulk-len", "1mb"))


def test_they_go_back_to_redis() -> None:
    move(Slotcast(), Redis("redis8"), "--by-scan")


@pytest.mark.long
def test_other_defaults_are_warned_of_and_copied_by_scan() -> None:
    source, target = Redis("redis8", "--stream-idmp-maxsize", 7), Slotcast()
    follow(source, target, "--check").ends(0, "stream-idmp-maxsize 7", "after the cutover")
    tool = follow(source, target, "--by-scan")
    tool.wait_for("following")
    fill(source, "s")
    send(source, "XADD new IDMP p 1 * a 1")
    caught_up(source, target, tool)
    follow(source, target, "--by-scan", "--finish").ends(0)
    assert state(target, "new")["idmp-maxsize"] == 7
    assert_works(target, "s", state(source, "s"))


def test_an_append_only_file_has_them_and_verify_compares_them() -> None:
    source, target = Redis("redis8", "--appendonly", "yes", "--appendfsync", "always"), Slotcast()
    for key in "abcd":
        fill(source, key)
    slotcast("restore", source.folder / "appendonlydir", target.url).ends(0)
    send(target, f"XCFGSET a IDMP-MAXSIZE 1; XIDMPRECORD b p more {FUTURE}-2; XNACK c g FAIL IDS 1 {FUTURE}-4")
    follow(source, target, "--verify").ends(1, "IDMP settings differ", "idempotent ids differ", "nacked entries differ")
    assert_works(target, "d", state(source, "d"))


def test_they_survive_copies_and_restarts_of_a_single_node() -> None:
    node, redis = Slotcast("--appendfsync", "always", journal=True), Redis("redis8")
    fill(node, "s")
    fill(redis, "s")
    node.call("RESTORE", "ours", 0, dump(node, "DUMP", "s"))
    node.call("RESTORE", "theirs", 0, dump(redis, "DUMP", "s"))
    send(node, "COPY s copied; RENAME s renamed")
    node.restart()
    node.call("BGREWRITEAOF")
    wait("the log is rewritten", lambda: node.info("persistence")["aof_rewrite_in_progress"] == "0")
    node.restart()
    for key in ("ours", "theirs", "copied", "renamed"):
        assert_works(node, key, state(redis, "s"))


def back_up(node: Slotcast, form: str, *older_kinds: str) -> None:
    """The backup keeps all of the stream `s` for servers that can hold it, and the others load it."""
    folder, expected = node.folder / form, state(node, "s")
    slotcast("backup", node.url, folder, "--format", form, "--no-users").ends(0)
    for target in (Slotcast(), Redis("redis8")):
        slotcast("restore", folder, target.url).ends(0)
        assert_works(target, "s", expected)
    for kind in older_kinds:
        older = Redis(kind)
        shutil.copy(folder / "keys-1.rdb", older.folder / "dump.rdb")
        older.restart()
        older.call("RENAME", "s", "loaded")
        older.call("RESTORE", "dumped", 0, dump(node, "DUMP", "s"))
        slotcast("restore", folder, older.url).ends(0)
        for key in ("loaded", "dumped", "s"):
            assert state(older, key)["groups"][0]["pending"] == expected["groups"][0]["pending"]


def test_a_backup_has_them_and_loads_in_servers_that_lack_them() -> None:
    node = Slotcast()
    fill(node, "s")
    back_up(node, "redis", "redis7")
    back_up(node, "valkey", "valkey")


@pytest.mark.long
def test_they_go_in_parts() -> None:
    node, other = Slotcast(), Slotcast()
    fill(node, "s")
    enlarge(node, "s", 11_000, "v" * 500)
    back_up(node, "redis", "redis7")
    back_up(node, "valkey", "valkey")
    node.call("MIGRATE", "127.0.0.1", other.port, "s", 0, 60_000, "COPY")
    assert_works(other, "s", state(node, "s"))
    move(node, Redis("redis8"), "--by-scan")


def test_they_survive_a_slot_move_and_a_failover() -> None:
    cluster = SlotcastCluster("--enable-debug-command", "yes")
    fill(cluster, "{b}moved")
    expected, slot = state(cluster, "{b}moved"), cluster.call("CLUSTER", "KEYSLOT", "b")
    wait("each node leads a shard", lambda: len(cluster.masters()) == 3)
    giver, taker, _ = cluster.masters()
    giver.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", taker.call("CLUSTER", "MYID"))
    wait("the slot has moved", lambda: taker.call("EXISTS", "{b}moved"))
    fill(cluster, "{b}logged")
    wait("the replicas are equal", lambda: len({node.call("DEBUG", "DIGEST") for node in cluster.nodes}) == 1)
    taker.kill()
    cluster.wait_serving()
    for key in ("{b}moved", "{b}logged"):
        assert_works(cluster, key, expected)
