"""Writes that stop an import or a replay. Each test does what the message says, up to a finished move."""

import os

import pytest

from details import assert_same_details
from harness import Redis, RedisCluster, Slotcast, SlotcastCluster, caught_up, follow, slotcast, wait
from resp import encode, fields
from test_commands import assert_libraries, following, send
from test_judging import errors, fence, finish, requests
from workload import library

LOGGING = ("--appendonly", "yes", "--appendfsync", "always")
TIES = f"SADD s {' '.join('abcdefghijklmnopqrstuvwxyz')}; SORT s BY w* ALPHA LIMIT 3 9 STORE sorted"


def test_a_sort_with_ties_is_copied_by_value() -> None:
    source = Redis("redis7", *LOGGING, "--aof-use-rdb-preamble", "no")
    target = Slotcast()
    tool = following(source, target)
    send(source, TIES)
    tool.ends(1, "SORT s: some elements have equal weights", "--by-scan", "--abort")
    follow(source, target, "--abort").ends(0)
    follow(source, target, "--by-scan").wait_for("following")
    finish(source, target, "--by-scan")
    assert_same_details(source, target)
    send(target, TIES)

    files = source.folder / "appendonlydir"
    slotcast("--load", files, "--to", target.url).ends(1, "equal weights", "Run BGREWRITEAOF")
    source.call("BGREWRITEAOF")
    wait("the rewrite has ended", lambda: source.info("persistence")["aof_rewrite_in_progress"] == "0")
    assert_same_details(source, Slotcast("--load", files))


def test_masters_with_different_libraries_are_made_alike() -> None:
    source = RedisCluster()
    target = Slotcast()
    for master in source.masters():
        master.call("FUNCTION", "LOAD", library("kept", 1))
        master.call("FUNCTION", "LOAD", library("old", 1))
    tool = following(source, target)
    source.masters()[0].call("FUNCTION", "FLUSH")
    for name, remedy in [("kept", ["LOAD", "REPLACE", library("kept", 1)]), ("old", ["DELETE", "old"])]:
        fence(source)
        follow(source, target, "--finish").ends(1, "differ in the function library", name, f"FUNCTION {remedy[0]}")
        fence(source, is_on=False)
        for master in source.masters():
            assert errors(master.port, [["FUNCTION", *remedy]]) in ([], ["ERR Library not found"])
    finish(source, target)
    tool.ends(0)
    assert_libraries(target, library("kept", 1))
    assert target.call("FCALL", "kept", 0) == 1


@pytest.mark.long
def test_a_missing_command_is_given_up() -> None:
    source = Redis("redis8")
    target = Slotcast()
    tool = following(source, target)
    send(source, "INCR n; ARSET cells 0 1")
    tool.ends(1, "--abort", "no longer send it", "are deleted")
    follow(source, target, "--abort").ends(0)
    source.call("DEL", "cells")
    following(source, target)
    finish(source, target)
    assert target.call("INCR", "n") == 2


@pytest.mark.long
def test_a_target_of_format_6_is_upgraded() -> None:
    source = Redis()
    os.environ["SLOTCAST_VERSION"] = "6"
    target = SlotcastCluster(shards=1)
    del os.environ["SLOTCAST_VERSION"]
    application = requests("SADD s 1 2; MSET w1 b w2 a; SORT s BY w* ALPHA STORE sorted")
    follow(source, target, "--strict").ends(1, "not judged", "upgrade all of its nodes")
    tool = following(source, target)
    source.call("APPEND", "log", "x")
    caught_up(source, target, tool)
    batch = ["IMPORT", "APPLY", 0, "id", "source", "", "new", "following", 0, 0, 0, encode("WITHIN", 1)]
    assert "upgrade" in errors(target.standalone_ports[0], [batch])[0]
    source.pipeline(application)
    tool.ends(1, "SORT s", "Upgrade all of its nodes")
    for node in target.nodes:
        del node.env["SLOTCAST_VERSION"]
        node.terminate()
        node.launch()
        target.wait_serving()
    wait("all are upgraded", lambda: all(fields(node.call("CLUSTER", "INFO"))["cluster_version"] != "6" for node in target.nodes))
    following(source, target)
    finish(source, target, "--strict")
    assert_same_details(source, target)
    assert not errors(target.standalone_ports[0], application)
