"""What does not fit into the target. Each test does what the tool says, in its words, and finishes the move."""

import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from bad_disk import BadDisk, restart_on_bad_disk
from caches import MIB, PAGE, Target, finish, highest, limits, nodes
from harness import Process, Redis, Server, Slotcast, SlotcastCluster, caught_up, follow, slotcast, wait

# This user cannot sample, so the checks take the source's own sizes.
BLIND = ["--source-user", "blind"]


def add_pages(source: Redis, count: int, *options: object, name: str = "page") -> Redis:
    source.pipeline(("SET", f"cache:{name}:{number:05}", PAGE, *options) for number in range(count))
    return source


def underestimated() -> Redis:
    """Its compressed lists take 20 MB in slotcast."""
    source = Redis("redis7", "--list-compress-depth", 1, "--list-max-listpack-size", 1)
    source.pipeline(("RPUSH", number, "first", "x" * 20_000, "last") for number in range(1000))
    source.call("ACL", "SETUSER", "blind", "on", "nopass", "~*", "&*", "+@all", "-memory")
    return source


def obey(said: str, target: Target, setting: str = "maxmemory") -> None:
    command = re.findall(rf"`(CONFIG SET {setting} \S+)` on each (?:node|of its nodes)", said)[-1]
    for node in nodes(target):
        node.call(*command.split())


def moves_without_waiting(source: Redis, target: Target) -> None:
    tool = follow(source, target)
    finish(source, target, tool)
    assert "target is full" not in tool.output(), tool.output()


def test_a_refusal_names_the_size() -> None:
    for policy, pages in [("noeviction", 1900), ("volatile-lru", 1900), ("allkeys-lru", 2500)]:
        source = add_pages(Redis(), pages)
        # Most keys have a TTL, and most bytes have none.
        source.pipeline(("SET", number, 1, "EX", 86400) for number in range(3000))
        target = Slotcast(*limits(2, policy))
        obey(follow(source, target).ends(1, "nothing was written"), target)
        moves_without_waiting(source, target)


def test_six_nodes_have_room_for_twice_the_keys_at_either_port() -> None:
    source = add_pages(Redis(), 1900)
    target = SlotcastCluster(*limits(2, "noeviction"), shards=6, nodes=6)
    for url in (target.url, f"redis://127.0.0.1:{target.standalone_ports[0]}"):
        follow(source, url, "--check").ends(0, "which has room for")
    source.call("SWAPDB", 0, 1)
    follow(source, target, "--check").ends(1, "which has room for", "maxmemory")


def test_a_warning_names_the_size() -> None:
    source = add_pages(Redis(), 3050)
    target = Slotcast(*limits(4, "noeviction"))
    obey(follow(source, target, "--check").ends(0, "may have to wait"), target)
    assert "may have to wait" not in follow(source, target, "--check").ends(0)
    moves_without_waiting(source, target)


def test_a_cache_needs_its_policy() -> None:
    source = add_pages(Redis("redis7", *limits(500, "allkeys-lfu")), 3500)
    target = Slotcast(*limits(4, "noeviction"))
    obey(follow(source, target).ends(1, "nothing was written"), target, "maxmemory-policy")
    moves_without_waiting(source, target)


def restart_with_memory(node: Server, megabytes: int) -> None:
    """The node sees another /proc/meminfo, in a mount namespace of its own."""
    file = node.folder / "meminfo"
    prefix = ["unshare", "-rm", "sh", "-c", 'mount --bind meminfo /proc/meminfo && exec "$@"', "sh"]
    if not file.exists():
        node.words = [*prefix, *node.words]
    file.write_text(f"MemTotal: {megabytes * 1024} kB\n")
    if subprocess.run([*prefix, "true"], cwd=node.folder, check=False).returncode:
        pytest.skip("there are no mount namespaces")
    node.restart()


def test_the_machine_bounds_the_margin_and_the_advice() -> None:
    source = add_pages(Redis(), 4000)
    target = Slotcast(*limits(4))
    restart_with_memory(target, 26)
    assert 4 * MIB < highest(target, "maxmemory_import") == highest(target, "maxmemory_machine") < 4.5 * MIB
    said = follow(source, target).ends(1, "nothing was written")
    restart_with_memory(target, int(re.findall(r"container with (\d+) MiB", said)[0]))
    obey(said, target)
    moves_without_waiting(source, target)


def is_said_to_be_full(target: Target) -> bool:
    status = slotcast("status", target.url)
    return status.process.wait() == 1 and "Raise maxmemory" in status.output()


def waits(source: Redis, target: Target, *flags: object) -> Process:
    tool = follow(source, target, *BLIND, *flags)
    tool.wait_for("goes on when there is room")
    tool.wait_for("waiting: the target is full")
    wait("health says so too", lambda: is_said_to_be_full(target))
    return tool


def test_the_first_copy_waits_for_room() -> None:
    source = underestimated()
    target = Slotcast(*limits(4))
    tool = waits(source, target)
    add_pages(source, 500)
    wait("the source holds no fork", lambda: source.info()["rdb_bgsave_in_progress"] == "0")
    wait("it buffers nothing", lambda: re.search(r"flags=S .* omem=\d{1,5} ", source.call("CLIENT", "LIST")))
    obey(tool.output(), target)
    finish(source, target, tool)
    assert source.info()["sync_full"] == "1"


def test_a_scan_waits_for_room() -> None:
    source = underestimated()
    target = Slotcast(*limits(4, "noeviction"))
    tool = waits(source, target, "--by-scan")
    wait("the source reports to nobody", lambda: source.info()["tracking_clients"] == "0")
    obey(tool.output(), target)
    finish(source, target, tool, "--by-scan")


def test_keys_that_could_never_be_evicted_get_no_margin() -> None:
    source = Redis()
    target = Slotcast(*limits(8, "volatile-lru"))
    tool = follow(source, target)
    caught_up(source, target, tool)
    add_pages(source, 100, "EX", 86400, name="expiring")
    add_pages(source, 8000)
    tool.wait_for("goes on when there is room")
    wait("health says so too", lambda: is_said_to_be_full(target))
    obey(tool.output(), target)
    finish(source, target, tool)


@pytest.mark.long
def test_a_scan_makes_room_by_what_the_source_has_dropped() -> None:
    source = underestimated()
    target = Slotcast(*limits(4))
    tool = waits(source, target, "--by-scan")
    source.call("DEL", *range(900))
    finish(source, target, tool, "--by-scan")


@pytest.mark.long
def test_the_finish_of_a_scan_names_the_size() -> None:
    source = underestimated()
    target = Slotcast(*limits(4))
    waits(source, target, "--by-scan").kill()
    obey(follow(source, target, "--by-scan", "--finish").ends(1, "run --finish again"), target)
    follow(source, target, "--by-scan", "--finish").ends(0)
    follow(source, target, "--verify").ends(0, "1000 keys equal")


@pytest.mark.long
def test_the_wait_outlasts_a_failover_and_a_finish() -> None:
    source = underestimated()
    target = SlotcastCluster(*limits(4))
    tool = waits(source, target)
    target.nodes[0].restart()
    wait("the node has its keys", lambda: int(target.nodes[0].info()["used_memory"]) > 4 * MIB)
    target.wait_serving()
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    obey(follow(source, target, "--finish").ends(1, "run --finish again"), target)
    follow(source, target, "--finish").ends(0)
    tool.ends(0)
    follow(source, target, "--verify").ends(0, "1000 keys equal")
    assert source.info()["sync_full"] == "1"


@pytest.mark.long
def test_the_smallest_follower_counts() -> None:
    source = add_pages(Redis(), 4000)
    target = SlotcastCluster(shards=1)
    wait("the cluster is settled", lambda: target.call("CLUSTER", "HEALTH")[0] == "good")
    next(node for node in target.nodes if node not in target.masters()).call("CONFIG", "SET", "maxmemory", "2mb")
    obey(follow(source, f"127.0.0.1:{target.standalone_ports[0]}").ends(1, "nothing was written"), target)
    moves_without_waiting(source, target)


@pytest.mark.long
def test_a_full_spool_ends_the_wait() -> None:
    source = underestimated()
    target = Slotcast(*limits(4))
    spool = Path(tempfile.mkdtemp())
    disk = BadDisk(spool)
    tool = follow(source, target, *BLIND, "--spool-dir", spool, env=disk.env)
    tool.wait_for("goes on when there is room")
    disk.set(capacity=100 * MIB)
    source.pipeline(("SET", "busy", PAGE) for _ in range(10_000))
    said = tool.ends(1, "is full too", "run this again")
    wait("the source is rid of its replica", lambda: source.info()["connected_slaves"] == "0")
    obey(said, target)
    moves_without_waiting(source, target)


@pytest.mark.long
def test_the_import_waits_for_a_larger_disk() -> None:
    source = Redis()
    source.pipeline(("SET", number, PAGE * 50) for number in range(1000))
    target = SlotcastCluster(shards=1)
    disks = [restart_on_bad_disk(node) for node in target.nodes]
    for disk in disks:
        disk.set(capacity=100 * MIB)
    wait("the cluster is settled", lambda: target.call("DEL", "absent") == 0)
    tool = follow(source, target)
    tool.wait_for("goes on when there is room")
    for disk in disks:
        disk.set(capacity=int(re.findall(r"(\d+) MiB of disk", tool.output())[0]) * MIB)
    finish(source, target, tool)
    assert source.info()["sync_full"] == "1"
