"""Each write counts once, whatever happens to the tool, the target or the source."""

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

from contents import assert_same, contents
from details import dump
from gate import Batch, Gate, no_batch
from harness import (
    HOST,
    Process,
    Redis,
    RedisCluster,
    Server,
    Side,
    Slotcast,
    SlotcastCluster,
    caught_up,
    follow,
    new_port,
    replicated,
    wait,
)
from moves import following

RESYNC = "WARNING: full resync"


def count(source: Server, db: int = 0) -> None:
    """Writes for all shards, of which none may be lost or repeated."""
    source.pipeline([["MULTI"], *(["INCR", f"n{n}"] for n in range(8)), ["EXEC"], *(["APPEND", f"s{n}", "x"] for n in range(8))], db)


@contextlib.contextmanager
def counting(source: Server) -> Iterator[None]:
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.01):
            count(source)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()


def assert_exact(source: Side, target: Side, tool: Process) -> None:
    caught_up(source, target, tool)
    assert_same(source, target)


def full_syncs(source: Server) -> int:
    return int(source.info("stats")["sync_full"])


def progress(target: Side, slot: int = 0) -> tuple[str, int]:
    """The position and the lag that a shard has stored."""
    status = target.call("IMPORT", "STATUS", slot)
    [[_, position, _, _, _, lag, *_]] = status[status.index("sources") + 1]
    return position, lag


def wait_acknowledged(source: Server) -> None:
    with source.connect() as client:
        client.call("INCR", "acknowledged")
        assert client.call("WAIT", 1, 50_000) == 1


def test_each_kind_and_framing_resumes_in_its_database() -> None:
    for kind, diskless in [("redis7", "no"), ("valkey", "yes"), ("redis8", "yes")]:
        source, target = Redis(kind, "--repl-diskless-sync", diskless), Slotcast()
        count(source, 3)
        if kind != "redis7":
            source.call("HSETEX", "h", "EX", 1000, "FIELDS", 1, "f", "v")
        tool = following(source, target)
        count(source, 3)
        wait("the writes arrive", lambda t=target: t.call("GET", "s7", db=3) == "xx")
        tool.kill()
        count(source, 3)
        tool.launch()
        assert_exact(source, target, tool)
        source.call("CLIENT", "KILL", "TYPE", "replica")
        count(source, 3)
        assert_exact(source, target, tool)
        assert_same(source, target, 3)
        assert full_syncs(source) == 1


def test_kills_within_the_copy_between_its_last_batches_and_in_a_reset() -> None:
    source, target = Redis(), SlotcastCluster()
    source.pipeline(["SET", f"big{n}", "x" * 100_000] for n in range(30))
    gate = Gate(target.standalone_ports[0])

    def is_complete(batch: Batch) -> bool:
        return not batch.position.endswith(b"copying")

    # The first shard stays within the copy while the others end it. Then it alone is reset, and ends a newer copy.
    gate.holds = lambda batch: batch.slot == 0 and is_complete(batch)
    tool = follow(source, gate.url)
    tool.wait_until("other shards have the copy", lambda: gate.held and any(map(is_complete, gate.passed)))
    tool.kill()
    source.call("DEL", *(f"big{n}" for n in range(10)))
    count(source)
    gate.holds = lambda batch: batch.slot != 0 and b"FLUSH" in batch.requests
    tool.launch()
    tool.wait_until("the first shard has a copy", lambda: not progress(target)[0].endswith("copying"))
    tool.kill()
    assert RESYNC in tool.output() and "interrupted" in tool.output()
    with counting(source):
        tool = following(source, target)
    gate.deliver(gate.held + gate.passed)
    assert_exact(source, target, tool)


def test_shards_at_different_points_late_batches_and_a_killed_node() -> None:
    source, target = Redis("valkey"), SlotcastCluster()
    gate = Gate(target.standalone_ports[0])
    with counting(source):
        tool = following(source, gate.url)
        gate.holds = lambda batch: batch.slot == 0 and bool(batch.requests)
        other = max(shard[0] for shard in target.call("IMPORT", "SHARDS"))
        wait("another shard shows the lag of the held one", lambda: gate.held and progress(target, other)[1] > 300)
        with source.connect() as client:
            client.call("INCR", "n0")
            assert client.call("WAIT", 1, 300) == 0
        tool.kill()
        tool = following(source, target)
        gate.deliver(gate.held + gate.passed[-20:])
        caught_up(source, target, tool)
        target.masters()[0].kill()
        wait_acknowledged(source)
    target.wait_serving()
    assert_exact(source, target, tool)
    assert full_syncs(source) == 1


def test_a_kill_within_a_large_command_or_transaction() -> None:
    source, target = Redis(), Slotcast()
    gate = Gate(target.port)
    tool = following(source, gate.url)
    items = [f"item{n}:" + "x" * 100_000 for n in range(100)]
    for requests in [[["RPUSH", "l", *items]], [["MULTI"], *(["RPUSH", "l", item] for item in items), ["EXEC"]]]:
        gate.held, gate.holds = [], lambda batch: b"item99:" in batch.requests
        source.pipeline(requests)
        tool.wait_until("its end is held", lambda: gate.held)
        tool.kill()
        assert target.call("LLEN", "l") % len(items) > 0
        gate.holds = no_batch
        tool.launch()
        assert_exact(source, target, tool)
    assert full_syncs(source) == 1


def test_a_large_restore_takes_little_memory_and_outlasts_a_kill() -> None:
    source, other, target = Redis(), Redis(), Slotcast()
    gate = Gate(target.port)
    # 120 MB, which its payload has packed.
    other.call("EVAL", "for n = 1, 2400 do redis.call('HSET', 'h', 'item' .. n, string.rep('x', 50000)) end", 0)
    gate.holds = lambda batch: b"HSET" in batch.requests and sum(len(passed.requests) for passed in gate.passed) > 6_000_000
    tool = following(source, gate.url)
    source.call("RESTORE", "h", 0, dump(other, "DUMP", "h"))
    tool.wait_until("a slice is held", lambda: gate.held)
    peak_kb = int(Path(f"/proc/{tool.process.pid}/status").read_text().split("VmHWM:")[1].split()[0])
    assert peak_kb < 115_000, f"{peak_kb} KB"
    tool.kill()
    assert target.call("EXISTS", "h") == 0
    gate.held, gate.holds = [], lambda batch: bool(batch.requests)
    tool.launch()
    tool.wait_until("it has resumed", lambda: gate.held)
    tool.kill()
    assert b"DEL" in gate.held[0].requests, "another run may cut the value elsewhere, so it must begin anew"
    caught_up(source, target, follow(source, target))
    assert (target.call("HLEN", "h"), target.call("DBSIZE"), full_syncs(source)) == (2400, source.call("DBSIZE"), 1)


def test_a_second_tool_stands_by_and_takes_over() -> None:
    source, target = Redis(), Slotcast()
    with counting(source):
        tools = [following(source, target), follow(source, target)]
        wait("one stands by", lambda: any("waiting: " in tool.output() for tool in tools))
        for frozen, other in (tools, tools[::-1]):
            frozen.pause()
            caught_up(source, target, other)
            frozen.resume()
    assert_exact(source, target, tools[0])
    assert full_syncs(source) == 1
    follow(source, target, "--finish").ends(0)
    for tool in tools:
        tool.ends(0)


def test_a_target_that_loses_batches_its_keys_or_its_import() -> None:
    source, target = Redis(), Slotcast()
    gate = Gate(target.port)
    tool = following(source, gate.url)
    gate.loses = lambda _: True
    count(source)
    wait_acknowledged(source)
    gate.loses = no_batch
    assert_exact(source, target, tool)
    assert full_syncs(source) == 1

    tool.kill()
    tool = following(source, target)
    target.call("SAVE")
    count(source)
    target.restart()
    assert_exact(source, target, tool)
    tool.wait_for("the target has lost what was imported")

    (target.folder / "dump.rdb").unlink()
    target.restart()
    tool.ends(1)
    assert_exact(source, target, follow(source, target))


def test_two_failovers_resume_and_one_that_loses_writes_does_not() -> None:
    master, target = Redis("valkey"), Slotcast()
    replica = master.new_replica()
    tool = following(master, target)
    for _ in range(2):
        count(master)
        wait("a failover begins", lambda m=master, r=replica: m.call("FAILOVER", "TO", HOST, r.port))
        master, replica = replica, master
        wait("the old master follows", replica.is_in_sync)
        count(master)
        assert_exact(master, target, tool)
    assert RESYNC not in tool.output()

    replica.call("REPLICAOF", HOST, new_port())
    master.call("SET", "lost", 1)
    assert_exact(master, target, tool)
    replica.call("REPLICAOF", "NO", "ONE")
    replica.call("SET", "further than the old master", "x" * 10_000)
    master.call("REPLICAOF", HOST, replica.port)
    assert_exact(replica, target, tool)
    assert RESYNC in tool.output() and "has lost writes" in tool.output()


def test_a_source_that_freezes_outruns_its_backlog_and_restarts_empty() -> None:
    source, target = Redis("redis7", "--repl-backlog-size", "16kb"), Slotcast()
    tool = following(source, target)
    source.pause()
    tool.wait_for("does not answer")
    wait("the target shows a lag", lambda: progress(target)[1] >= 1000)
    source.resume()
    count(source)
    assert_exact(source, target, tool)
    assert full_syncs(source) == 1

    tool.pause()
    source.call("CLIENT", "KILL", "TYPE", "replica")
    source.pipeline(["APPEND", "long", "x" * 1000] for _ in range(200))
    tool.resume()
    tool.wait_for("no longer has the missing writes")
    assert_exact(source, target, tool)

    before = contents(source)
    source.restart()
    tool.ends(1, "THE SOURCE HAS LOST ITS KEYS", "--source-lost")
    assert contents(target) == before


def spool(master: Server, key: str) -> None:
    """Writes 60 elements, more than an outbox holds, and waits until the master has sent them."""

    def sent() -> int:
        return int(master.info("stats")["total_net_repl_output_bytes"])

    before = sent()
    master.pipeline(["RPUSH", key, "x" * 200_000] for _ in range(60))
    # More than its socket holds, whose bytes die with it.
    master.pipeline(["SET", f"{{{key}}}filler", "x" * 200_000] for _ in range(60))
    wait("they are sent", lambda: sent() > before + 24_000_000)


def test_a_source_that_restarts_from_an_old_file_leaves_its_spool_and_keys() -> None:
    source, target = Redis(), Slotcast()
    tool = following(source, target)
    source.call("SET", "old", 1)
    wait("it saves", lambda: source.call("SAVE"))
    assert_exact(source, target, tool)
    wait("the target knows the count of keys", lambda: target.call("IMPORT", "STATUS", 0)[-1][0][4] == source.call("DBSIZE"))
    target.pause()
    spool(source, "l")
    source.restart()
    wait("the tool is back", lambda: "cmd=info" in source.call("CLIENT", "LIST"))
    target.resume()
    wait("the tool decides", lambda: not tool.is_running() or RESYNC in tool.output())
    assert RESYNC not in tool.output()
    tool.ends(1, "THE SOURCE HAS LOST ITS KEYS")
    assert target.call("LLEN", "l") == 60
    follow(source, target, "--finish", "--source-lost").ends(0)


def test_a_source_that_restarts_empty_just_before_a_new_copy() -> None:
    source, target = Redis("redis7", "--repl-backlog-size", "16kb"), Slotcast()
    count(source)
    following(source, target).kill()
    before, gate = contents(target), Gate(target.port)
    source.pipeline(["APPEND", "long", "x" * 1000] for _ in range(200))

    def restart(_: Batch) -> bool:
        gate.holds = no_batch
        source.restart()
        return False

    gate.holds = restart
    tool = follow(source, gate.url)
    wait("the tool decides", lambda: not tool.is_running() or "following: lag" in tool.output())
    assert contents(target) == before
    tool.ends(1, "THE SOURCE HAS LOST ITS KEYS")


def test_one_master_that_stops_the_tool_leaves_a_dead_one_its_spool() -> None:
    source, target = RedisCluster(), Slotcast()
    gate, is_open = Gate(target.port), threading.Event()
    tool = following(source, gate.url)
    dead, _, other = source.masters()
    gate.holds = lambda batch: b"RPUSH" in batch.requests and not is_open.wait()
    other.call("CONFIG", "SET", "cluster-require-full-coverage", "no")
    other.call("SET", "a", 1)
    spool(dead, "b")
    dead.kill()
    tool.wait_for("waiting: ")
    other.call("RESTORE-ASKING", "{a}moved", 0, dump(other, "DUMP", "a"))
    wait("the tool leaves the other master", lambda: other.info("replication")["connected_slaves"] == "0")
    is_open.set()
    tool.ends(1, "resharding")
    assert target.call("LLEN", "b") == 60


def test_a_cluster_replaces_a_frozen_master_and_is_resharded() -> None:
    source, target = RedisCluster("valkey", replicas=1), Slotcast()
    tool = following(source, target)
    assert_exact(source, target, tool)
    frozen, *source.nodes = source.nodes
    replicated(frozen, source.nodes[-1])
    frozen.pause()
    source.nodes[-1].call("CLUSTER", "FAILOVER", "TAKEOVER")
    wait("all know the new master", lambda: all(min(node.call("CLUSTER", "SLOTS"))[2][1] != frozen.port for node in source.nodes))
    assert_exact(source, target, tool)
    frozen.kill()
    assert [full_syncs(node) for node in source.nodes[:2]] == [1, 1]

    for node in source.nodes:
        node.call("CLUSTER", "SETSLOT", 12000, "NODE", source.nodes[0].call("CLUSTER", "MYID"))
    tool.ends(1, "reshard")
