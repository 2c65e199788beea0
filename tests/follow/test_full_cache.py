"""A full cache under writes moves into a target with the same `maxmemory` and policy."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from bad_disk import restart_on_bad_disk
from caches import MIB, FullCache, Target, finish, highest, limits, nodes, verify, write_until_within_limit
from harness import HOST, Process, Server, Slotcast, SlotcastCluster, caught_up, follow, slotcast, wait
from resp import Connection, ReplyError

LIMITS = limits(24)


def in_good_health(target: Target) -> None:
    wait("the target is in good health", lambda: slotcast("status", target.url).process.wait() == 0)


def followed_beyond_the_limit(source: FullCache, target: Target, *flags: object) -> Process:
    tool = follow(source, target, *flags)
    tool.wait_for("following:")
    evicted = source.evicted()
    tool.wait_until("the source evicts more", lambda: source.evicted() > evicted + 50)
    tool.wait_until("the target is above its maxmemory", lambda: highest(target, "used_memory") > highest(target, "maxmemory"))
    in_good_health(target)
    return tool


def moves(source: FullCache, target: Target, *flags: object) -> None:
    tool = followed_beyond_the_limit(source, target, *flags)
    source.stop_writes()
    finish(source, target, tool, *flags)
    assert "target is full" not in tool.output()


def test_into_shards_that_end_one_after_another() -> None:
    source = FullCache("redis7", LIMITS)
    target = SlotcastCluster(*LIMITS)
    tool = followed_beyond_the_limit(source, target)
    source.stop_writes()
    verify(source, target, tool)
    tool.kill()
    status = target.call("IMPORT", "STATUS", 0)
    wait("the first shard ends", lambda: target.call("IMPORT", "END", 0, status[status.index("id") + 1]))
    assert target.call("SET", "b", "in the first shard") == "OK"
    time.sleep(0.3)  # Three rounds of upkeep, in which that shard is not to pay for the others' excess.
    assert highest(target, "evicted_keys") == 0
    follow(source, target, "--finish").ends(0)
    write_until_within_limit(target)


def test_by_scan_into_a_single_node() -> None:
    flags = limits(24, "volatile-lru")
    moves(FullCache("valkey", flags), Slotcast(*flags), "--by-scan")


@pytest.mark.long
def test_by_scan_into_one_shard() -> None:
    moves(FullCache("redis8", LIMITS), SlotcastCluster(*LIMITS, shards=1), "--by-scan")


@pytest.mark.long
def test_by_scan_into_shards() -> None:
    moves(FullCache("redis7", LIMITS), SlotcastCluster(*LIMITS), "--by-scan")


@pytest.mark.long
def test_into_a_single_node_that_restarts() -> None:
    source = FullCache("redis8", LIMITS)
    target = Slotcast(*LIMITS, journal=True)
    tool = followed_beyond_the_limit(source, target)
    target.restart()
    source.stop_writes()
    finish(source, target, tool)
    assert source.info()["sync_full"] == "1"


@pytest.mark.long
def test_into_one_shard_whose_nodes_are_rebuilt_and_exchanged() -> None:
    flags = limits(24, "volatile-lfu")
    source = FullCache("valkey", flags)
    target = SlotcastCluster(*flags, shards=1)
    tool = followed_beyond_the_limit(source, target)

    def has_the_keys(node: Server) -> None:
        wait("the node has the keys", lambda: int(node.info("memory")["used_memory"]) > 24 * MIB)
        in_good_health(target)

    leader = target.masters()[0]
    leader.kill()
    for folder in leader.folder.iterdir():
        if folder.is_dir():
            shutil.rmtree(folder)
    leader.launch()
    has_the_keys(leader)

    added = Server("slotcast", ["--cluster-enabled", "yes", "--cluster-seeds", f"{HOST}:{target.port}", *flags])
    *staying, leaving = target.nodes
    target.nodes = [*target.nodes, added]
    wait("it has joined", lambda: added.call("CLUSTER", "HEALTH")[0] == "good")
    staying[0].call("CLUSTER", "FORGET", leaving.call("CLUSTER", "MYID"))
    has_the_keys(added)
    leaving.kill()
    source.stop_writes()
    finish(source, target, tool)
    assert (source.info()["sync_full"], "target is full" in tool.output()) == ("1", False)


def slowest_write_after_the_end(target: SlotcastCluster) -> tuple[float, float]:
    """Writes from the import's end until the excess is gone. Returns the seconds of the slowest write, and of them all."""
    times: list[float] = []
    with Connection(target.standalone_ports[0]) as connection:
        while not times or len(times) % 50 or highest(target, "used_memory") > highest(target, "maxmemory"):
            began = time.monotonic()
            try:
                connection.call("SET", f"first:{len(times)}", "x" * 1000)
                times.append(time.monotonic() - began)
            except ReplyError as error:
                assert str(error).startswith(("READONLY", "UNCERTAIN")), error
    return max(times), sum(times)


@pytest.mark.long
def test_for_minutes_through_a_kill_and_a_slow_disk() -> None:
    megabytes = 200
    target = SlotcastCluster(*limits(megabytes))
    disk = restart_on_bad_disk(target.nodes[1])
    in_good_health(target)
    source = FullCache("redis8", limits(megabytes), rate=1000)
    tool = follow(source, target)
    peaks = {"used_memory_peak": 0, "used_memory_rss_peak": 0}

    def run_for(seconds: int) -> None:
        time.sleep(seconds)
        assert tool.is_running(), tool.output()
        for name, peak in peaks.items():
            peaks[name] = max(peak, highest(target, name))

    tool.wait_for("following:")
    run_for(20)
    target.nodes[0].kill()
    run_for(25)
    target.nodes[0].launch()
    run_for(25)
    disk.set(bytes_per_second=MIB, sync_nanos=200_000_000)
    run_for(30)
    disk.set(bytes_per_second=0, sync_nanos=0)
    run_for(20)
    source.stop_writes()
    caught_up(source, target, tool)
    in_good_health(target)
    verify(source, target, tool)
    run_for(0)
    writer = ThreadPoolExecutor().submit(slowest_write_after_the_end, target)
    follow(source, target, "--finish").ends(0)
    slowest, total = writer.result()
    tool.ends(0)
    keys, resident = (peak / (megabytes * MIB) for peak in peaks.values())
    print(f"peak over a maxmemory of {megabytes} MB: keys {keys:.2f}, RSS {resident:.2f}; the source evicted {source.evicted()} keys")
    print(f"after --finish, the excess was evicted in {total:.2f} s; the slowest write took {slowest * 1000:.0f} ms")
    assert 1 < keys <= 1.35
    assert source.info()["sync_full"] == "1"
    assert not any("errorstat_OOM" in node.info() for node in nodes(target))
