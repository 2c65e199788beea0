"""Whole moves of a running application, through kills of the tool and of target nodes, and a failover of the source."""

import time

from application import Application
from contents import assert_same
from harness import Cluster, Process, Redis, RedisCluster, Sentinel, Side, Slotcast, SlotcastCluster, caught_up, follow, wait

OLD_KEYS = 300
# Of --finish, on a busy machine.
LONGEST_FINISH_S = 15


def configure(source: Side, *setting: object) -> None:
    for master in source.masters():
        master.call("CONFIG", "SET", *setting)


def full_syncs(source: Side) -> int:
    return sum(int(master.info("stats")["sync_full"]) for master in source.masters())


def copy_through_a_kill(source: Side, target: Side, application: Application) -> Process:
    for n in range(OLD_KEYS):
        source.call("SET", f"old:{n}", n, "EX", 3600)
    configure(source, "rdb-key-save-delay", 10_000)  # In µs: the copy takes seconds.
    copies, tool = full_syncs(source), follow(source, target)
    tool.wait_until("the copy has begun", lambda: full_syncs(source) > copies)
    application.goes_on()
    tool.kill()
    configure(source, "rdb-key-save-delay", 0)
    tool.restart()
    tool.wait_for("following")
    caught_up(source, target, tool)
    return tool


def kill_the_tool(source: Side, target: Side, application: Application, tool: Process) -> None:
    tool.kill()
    application.goes_on()
    wait("the short lock runs out at the target", lambda: target.call("GET", "lock:short") is None)
    tool.restart()
    tool.wait_until("its renewals bring the lock back", lambda: target.call("GET", "lock:short") is not None)
    tool.restart()
    caught_up(source, target, tool)


def kill_target_nodes(source: Side, target: Side, application: Application, tool: Process) -> None:
    """First a leader, and then all nodes and the tool at once."""
    leader = target.masters()[0]
    leader.kill()
    application.goes_on()
    if isinstance(target, Cluster):
        caught_up(source, target, tool)
    leader.restart()
    caught_up(source, target, tool)
    nodes = target.nodes if isinstance(target, Cluster) else [leader]
    for process in (*nodes, tool):
        process.kill()
    application.goes_on()
    for process in (*nodes, tool):
        process.restart()
    caught_up(source, target, tool)


def fail_over(source: Sentinel | RedisCluster) -> None:
    """The master dies once its replica has everything: what Redis itself loses would spoil the application's counts."""
    master, replica = source.masters()[0], source.replica if isinstance(source, Sentinel) else source.nodes[3]
    master.call("CLIENT", "PAUSE", 60_000, "WRITE")
    wait("the replica has everything", lambda: replica.info()["master_repl_offset"] == master.info()["master_repl_offset"])
    source.fail_over()
    wait("the new master takes writes", lambda: replica.info()["role"] == "master")


def verify_finds_planted_differences(source: Side, target: Side) -> None:
    target.call("SET", "old:101", "other", "KEEPTTL")
    target.call("EXPIRE", "old:102", 7200)
    target.call("DEL", "old:103")
    target.call("SET", "planted", 1)
    assert "old:104" not in follow(source, target, "--verify").ends(1, "old:101", "old:102", "old:103", "planted")


def cut_over(source: Side, target: Side, application: Application, tool: Process) -> None:
    application.step("drained")
    application.goes_on()  # These jobs wait for the worker at the target.
    configure(source, "min-replicas-to-write", 99)
    began = time.monotonic()
    follow(source, target, "--finish").ends(0)
    assert time.monotonic() - began < LONGEST_FINISH_S
    tool.ends(0)
    application.wait_refused()
    follow(source, target, "--verify").ends(0)
    assert_same(source, target)
    verify_finds_planted_differences(source, target)
    application.step("target")


def move(source: Side, target: Side, application: Application) -> None:
    tool = copy_through_a_kill(source, target, application)
    copies = full_syncs(source)
    kill_the_tool(source, target, application, tool)
    kill_target_nodes(source, target, application, tool)
    # A new copy would hide a write that has counted twice.
    assert full_syncs(source) == copies, "the tool has copied again instead of resuming"
    if isinstance(source, Sentinel | RedisCluster):
        fail_over(source)
        application.goes_on()
        caught_up(source, target, tool)
        assert source.masters()[0].info()["sync_full"] == "0", "the tool has copied again from the new master"
    follow(source, target, "--verify").ends(0)
    cut_over(source, target, application, tool)
    application.goes_on()
    application.end(target)


def test_from_redis_behind_sentinel_into_one_shard() -> None:
    source, target = Sentinel("redis7"), SlotcastCluster(shards=1)
    move(source, target, Application(f"sentinel:{source.port}", f"plain:{target.standalone_ports[1]}"))


def test_from_a_valkey_cluster_into_three_shards() -> None:
    source, target = RedisCluster("valkey", replicas=1), SlotcastCluster(shards=3)
    move(source, target, Application(f"cluster:{source.nodes[1].port}", f"cluster:{target.port}"))


def test_from_redis_8_into_a_single_node() -> None:
    source, target = Redis("redis8"), Slotcast(journal=True)
    move(source, target, Application(f"plain:{source.port}", f"plain:{target.port}"))


def test_back_from_three_shards_into_a_redis_with_old_keys() -> None:
    source, target = SlotcastCluster(shards=3), Redis("redis7")
    target.call("MSET", "counter:0", 1000, "removed since", 1)
    application = Application(f"cluster:{source.port}", f"plain:{target.port}")
    tool = follow(source, target, "--by-scan", "--overwrite")
    caught_up(source, target, tool)
    tool.kill()
    application.goes_on()
    tool.restart()
    caught_up(source, target, tool)
    application.step("drained")
    application.goes_on()
    source.call("ACL", "SETUSER", "default", "-@write", "-eval", "-evalsha", "-fcall")
    application.wait_refused()
    follow(source, target, "--by-scan", "--finish").ends(0)
    tool.ends(0)
    follow(source, target, "--by-scan", "--verify").ends(0)
    assert_same(source, target)
    application.step("target")
    application.goes_on()
    application.end(target)
