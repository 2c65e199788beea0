"""States of a source that are no faults, such as a failover that loses only pings and messages."""

import re

import pytest

from contents import assert_same
from gate import Gate, no_batch
from harness import (
    HOST,
    Redis,
    RedisCluster,
    Sentinel,
    Server,
    Side,
    Slotcast,
    SlotcastCluster,
    caught_up,
    follow,
    replicated,
    slotcast,
    wait,
)
from moves import churn, cut_over, following
from resp import fields


def offset(server: Server) -> int:
    return int(server.info("replication")["master_repl_offset"])


def has_reached(target: Side, goal: int, slot: int = 0) -> bool:
    [stored] = re.findall(r" [0-9a-f]{40} (\d+)", str(target.call("IMPORT", "STATUS", slot)))
    return int(stored) >= goal


def count(source: Server, db: int = 0) -> None:
    source.pipeline((("INCR", f"n{n}") for n in range(8)), db)


def depose(old: Server, new: Server) -> int:
    """Promotes `new`, while `old` goes on with more bytes of messages than the test will write. Returns its offset behind them."""
    replicated(old, new)
    new.call("REPLICAOF", "NO", "ONE")
    old.call("PUBLISH", "__sentinel__:hello", "x" * 20_000)
    old.pipeline([["MULTI"], ["PUBLISH", "a", 1], ["SPUBLISH", "b", 1], ["EXEC"]], db=5)
    return offset(old)


def idle_failover(kind: str) -> None:
    old, target = Redis(kind), Slotcast()
    new, gate = old.new_replica(), Gate(target.port)
    tool = following(old, gate.url)
    count(old, 3)
    goal = depose(old, new)
    wait("the target is past the messages", lambda: has_reached(target, goal))
    count(new, 3)
    seen = int(old.info()["total_connections_received"])
    with old.connect() as watcher:
        wait("the tool has asked who the replicas are", lambda: int(fields(watcher.call("INFO"))["total_connections_received"]) > seen + 2)
    old.kill()
    caught_up(new, target, tool)
    assert new.info()["sync_full"] == "0"

    gate.holds = lambda batch: bool(batch.requests)
    with new.connect() as client:
        client.call("INCR", "held")
        assert client.call("WAIT", 1, 300) == 0, "the old master's offset was acknowledged"
    tool.kill()
    cut_over(new, target)
    assert (target.call("GET", "n0", db=3), new.info()["sync_full"]) == ("2", "0")


def test_a_new_master_writes_where_the_old_one_sent_messages() -> None:
    idle_failover("redis7")


@pytest.mark.long
def test_idle_failovers_of_each_kind() -> None:
    idle_failover("redis8")
    idle_failover("valkey")


def test_shards_on_both_sides_of_a_failover_are_finished_without_a_tool() -> None:
    old, target = Redis("valkey"), SlotcastCluster()
    new, gate = old.new_replica(), Gate(target.standalone_ports[0])
    tool = following(old, gate.url)
    gate.holds = lambda batch: batch.slot == 0
    count(old)
    goal = depose(old, new)
    wait("one shard is past the messages", lambda: has_reached(target, goal, 16383))
    tool.kill()
    old.kill()
    count(new)
    follow(new, target, "--finish", "--source-lost").ends(1, "the source is not lost")
    cut_over(new, target)
    assert_same(new, target)
    assert new.info()["sync_full"] == "0"


def test_a_lost_write_among_messages_is_remembered_over_a_restart_of_the_tool() -> None:
    old, target = Redis(), Slotcast()
    count(old)
    new = old.new_replica()
    tool = following(old, target)
    depose(old, new)
    old.call("INCR", "n0")
    wait("the write arrives", lambda: target.call("GET", "n0") == "2")
    tool.restart()
    old.call("PUBLISH", "a", 1)
    wait("the target is past the message", lambda: has_reached(target, offset(old)))
    old.call("REPLICAOF", HOST, new.port)
    tool.wait_for("has lost writes")
    caught_up(new, target, tool)
    assert_same(new, target)


@pytest.mark.long
def test_the_spool_covers_what_the_new_backlog_lacks() -> None:
    old, target = Redis("redis7", "--repl-backlog-size", "16kb"), Slotcast()
    new, gate = old.new_replica(), Gate(target.port)
    tool = following(old, gate.url)

    def wait_for_the_failover(_: object) -> bool:
        wait("the old master is gone", lambda: not old.is_running())
        wait("the tool has found the new one", lambda: "cmd=info" in new.call("CLIENT", "LIST"))
        # The next session sends its first batch before it connects to the master.
        gate.holds = no_batch
        return False

    gate.holds = wait_for_the_failover
    churn(old, 3)
    depose(old, new)
    wait("all is sent", lambda: int(old.info()["mem_total_replication_buffers"]) < 100_000)
    old.call("CONFIG", "SET", "shutdown-timeout", 0)
    old.terminate()
    caught_up(new, target, tool)
    cut_over(new, target)
    assert new.info()["sync_full"] == "0"


@pytest.mark.long
def test_sentinel_deposes_an_idle_master() -> None:
    source, target = Sentinel("redis8", "--repl-ping-replica-period", 1), Slotcast()
    caught_up(source, target, tool := following(source, target))
    source.fail_over(kill=False)
    caught_up(source, target, tool)
    cut_over(source, target)
    assert "full resync" not in tool.output()


def test_a_position_of_format_6_resumes() -> None:
    source, target = Redis(), Slotcast()
    source.new_replica()
    name = f"0123abcd-1@{HOST}:{source.port}"
    position = f"psync 1f 7 {source.info()['master_replid']} {offset(source)} 0 0 {offset(source)}"
    target.call("IMPORT", "BEGIN", 0, name)
    target.call("IMPORT", "APPLY", 0, name, "0-16383", "", position, "following", 0, 0, 0)
    count(source)
    following(source, target)
    assert "the former value is not known" in cut_over(source, target)
    assert source.info()["sync_full"] == "1"


def test_a_master_that_is_handing_over_is_waited_for() -> None:
    old, target = Redis(), Slotcast()
    new = old.new_replica()
    following(old, target).kill()
    new.pause()
    count(old)
    old.call("FAILOVER", "TO", HOST, new.port)
    tool = follow(old, target)
    tool.wait_for("resuming the import")
    new.resume()
    wait("the old master follows", old.is_in_sync)
    cut_over(new, target)
    assert new.info()["sync_full"] == "0"


@pytest.mark.long
def test_pings_of_surviving_masters_are_no_writes() -> None:
    source, target = RedisCluster("redis7", "--repl-ping-replica-period", 1), Slotcast()
    caught_up(source, target, following(source, target))
    source.nodes[2].kill()
    follow(source, target, "--finish", "--source-lost").ends(0)
    assert target.call("DBSIZE") == 16


def test_a_replica_that_has_lost_its_master_is_backed_up_without_a_wait() -> None:
    master = Redis()
    count(master)
    replica = master.new_replica()
    master.kill()
    wait("the link is down", lambda: not replica.is_in_sync())
    assert "trying again" not in slotcast("backup", replica.url, "saved").ends(0, "8 keys", "NOMASTERLINK")
