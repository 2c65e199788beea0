"""The remedies for a target that does not fit its source, and for keys that cannot move."""

import re

import pytest

from harness import HOST, Redis, RedisCluster, Slotcast, SlotcastCluster, follow, new_port, slotcast, wait
from moves import following
from remedies import cluster_of_one, filled, move, new_folder, restart_with, shell, taken, wait_serving
from workload import library


@pytest.mark.long
def test_a_cluster_is_emptied() -> None:
    source, target = filled(Redis()), filled(SlotcastCluster())
    wait("each node leads a shard", lambda: len(target.masters()) == 3)
    for port in re.findall(r":(\d+)", taken("FLUSHALL at (.*)", follow(source, target).ends(1))):
        target.at(int(port)).call("FLUSHALL")
    move(source, target)


@pytest.mark.long
def test_a_redis_is_emptied_for_an_empty_source() -> None:
    source, target = Slotcast(), filled(Redis())
    flag = taken(r"With (--\w+)", follow(source, target, "--by-scan").ends(1))
    target.call(taken(r"run (\w+) at each master of the target", follow(source, target, "--by-scan", flag).ends(1)))
    move(source, target, "--by-scan")


@pytest.mark.long
def test_the_targets_libraries_are_flushed() -> None:
    source, target = filled(Redis()), Slotcast()
    target.pipeline(("FUNCTION", "LOAD", library(f"{n:x>500}")) for n in range(20))
    target.call(*taken(r"use (FUNCTION \w+)", follow(source, target).ends(1)).split())
    move(source, target)


@pytest.mark.long
def test_the_target_gets_the_sources_databases() -> None:
    source = filled(Redis())
    source.call("SET", "far", 1, db=7)
    for flags in ([], ["--by-scan"]):
        target = cluster_of_one("--cluster-shards", 1, "--databases", 4)
        said = follow(source, target, *flags).ends(1, "standalone-port; give its nodes one")
        restart_with(target, "--standalone-port", new_port(), "--databases", taken(r"`databases (\d+)`", said))
        wait_serving(target)
        move(source, target, *flags)
    redis = Redis("redis7", "--databases", 4)
    follow(source, redis, "--by-scan").ends(1, "database 7", "a single server with enough `databases`")
    restart_with(redis, "--databases", 8)
    move(source, redis, "--by-scan")


@pytest.mark.long
def test_a_scan_or_one_shard_takes_writes_across_shards() -> None:
    source = filled(Redis())
    source.pipeline([("SET", "a", 1), ("RENAME", "a", "b")])
    target = cluster_of_one("--cluster-shards", 3)
    said = follow(source, target, "--check").ends(0, "has run RENAME")
    move(source, target, taken(r"hash tag, add (\S+),", said))
    move(source, cluster_of_one("--cluster-shards", taken(r"`cluster-shards (\d+)`", said)))


@pytest.mark.long
def test_shards_are_merged_after_a_write_across_them() -> None:
    source, target = filled(Redis()), SlotcastCluster()
    tool = following(source, target)
    source.pipeline([("SET", "a", 1), ("RENAME", "a", "b")])
    said = tool.ends(1, "give the import up with --abort")
    follow(source, target, "--abort").ends(0)
    target.call(*taken("send the target (.*?),", said).split())
    assert "once CLUSTER SHARDS lists only one" in said
    wait("one shard is left", lambda: len(target.call("CLUSTER", "SHARDS")) == 1)
    tool = following(source, target)
    source.call("RENAME", "b", "a")
    tool.kill()
    move(source, target)


@pytest.mark.long
def test_the_upgrade_of_the_target_is_completed() -> None:
    source, target = filled(Redis()), cluster_of_one()
    target.terminate()
    target.env["SLOTCAST_VERSION"] = "5"
    restart_with(target, "--dir", new_folder())
    wait_serving(target)
    follow(source, target).ends(1, "upgrade", "nodes")
    del target.env["SLOTCAST_VERSION"]
    restart_with(target)
    wait("the version is raised", lambda: "cluster_version:5" not in target.call("CLUSTER", "INFO"))
    wait_serving(target)
    move(source, target)


@pytest.mark.long
def test_status_tells_why_the_target_does_not_serve() -> None:
    source, target = filled(Redis()), Slotcast()
    target.kill()
    command = taken(r"see `slotcast (\w+) URL`", follow(source, target).ends(1))
    slotcast(command, target.url).ends(2, "refused")
    target.launch()
    move(source, target)


def test_keys_of_other_types_are_listed_and_moved_away() -> None:
    source, other, target = filled(Redis("redis8")), Redis("redis8"), Slotcast()
    for db in (0, 3):
        source.pipeline((("ARSET", f"cells:{n}", 0, n) for n in range(30)), db=db)
    said = follow(source, target).ends(1, "move them to another server", "until its cursor is 0")
    command, start, *options = taken("`(SCAN .*?)`", said).split()
    for db in map(int, taken(r"in database ([\d, ]+) until", said).split(",")):
        cursor = None
        while cursor != "0":
            cursor, keys = source.call(command, cursor or start, *options, db=db)
            source.pipeline((("MIGRATE", HOST, other.port, key, db, 60_000) for key in keys), db=db)
    move(source, target)


@pytest.mark.long
def test_expiring_fields_lose_their_deadlines() -> None:
    source, target = filled(Slotcast()), Redis("redis7")
    source.call("HSETEX", "hash", "EX", 9000, "FIELDS", 1, "field", 1)
    said = follow(source, target, "--by-scan").ends(1)
    source.call(taken(r"deadlines with (\w+)", said), taken(r'key "(\w+)"', said), "FIELDS", 1, "field")
    move(source, target, "--by-scan")


@pytest.mark.long
def test_the_request_limit_is_raised_to_the_named_size() -> None:
    source, target = filled(Redis()), Slotcast("--proto-max-bulk-len", "1mb")
    tool = following(source, target)
    source.call("RPUSH", "indivisible", "x" * (3 << 20))
    target.call("CONFIG", "SET", "proto-max-bulk-len", taken(r"Raise it to (\w+)", tool.ends(1, "proto-max-bulk-len")))
    move(source, target)


@pytest.mark.long
def test_the_spool_gets_another_folder() -> None:
    source, target, env = filled(Redis()), Slotcast(), {"TMPDIR": str(new_folder() / "missing")}
    flag = taken(r"name another folder with (\S+)", follow(source, target, env=env).ends(1))
    move(source, target, flag, new_folder(), env=env)


@pytest.mark.long
def test_open_slots_are_closed() -> None:
    source, target = filled(RedisCluster()), Slotcast()
    source.nodes[0].call("CLUSTER", "SETSLOT", 7, "MIGRATING", source.nodes[2].call("CLUSTER", "MYID"))
    shell(taken("`(redis-cli .*?)`", follow(source, target).ends(1)))
    move(source, target)


@pytest.mark.long
def test_the_import_begins_again_after_a_reshard() -> None:
    source = filled(RedisCluster())
    first, last = (node.call("CLUSTER", "MYID") for node in source.nodes[::2])
    entry = f"{HOST}:{source.port}"
    # Slot 0 has the empty key, and slot 1 has none.
    source.call("SET", "", 1)
    for _ in range(2):
        target = Slotcast()
        tool = following(source, target)
        shell(f"redis-cli --cluster reshard {entry} --cluster-from {first} --cluster-to {last} --cluster-slots 1 --cluster-yes")
        tool.ends(1, "reshard", "up with --abort, and begin again")
        follow(source, target).ends(1, "resharded since this import began; give it up with --abort")
        follow(source, target, "--abort").ends(0)
        shell(f"redis-cli --cluster check {entry}")
        move(source, target)


@pytest.mark.long
def test_a_spool_folder_that_vanishes_is_replaced() -> None:
    source, target, folder = filled(Redis()), Slotcast(), new_folder()
    tool = following(source, target, "--spool-dir", folder)
    folder.rmdir()
    source.pipeline([("DEBUG", "CHANGE-REPL-ID"), ("CLIENT", "KILL", "TYPE", "replica")])
    move(source, target, taken(r"(--spool-dir)", tool.ends(1)), new_folder())
