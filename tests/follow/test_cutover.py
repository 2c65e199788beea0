"""--finish and --abort, also after a tool was killed between two shards."""

import contextlib
import time

import pytest

from contents import assert_same, contents
from harness import Redis, Side, Slotcast, SlotcastCluster, caught_up, follow, wait
from moves import cut_over
from resp import ReplyError, encode

QUIET_S = 2


def statuses(target: Side, name: str = "state") -> list[str]:
    replies = [target.call("IMPORT", "STATUS", first) for first, *_ in sorted(target.call("IMPORT", "SHARDS"))]
    return [reply[reply.index(name) + 1] for reply in replies]


def import_and_kill(source: Side, target: Side) -> str:
    """Returns the import's id."""
    caught_up(source, target, tool := follow(source, target))
    tool.wait_for("following")
    tool.kill()
    return statuses(target, "id")[0]


def test_finish_refuses_while_the_source_takes_writes() -> None:
    source, target = Redis(), Slotcast()
    caught_up(source, target, tool := follow(source, target))
    tool.pause()  # so that the import cannot end if a busy machine holds the writer up
    with source.connect() as writer:
        finish = follow(source, target, "--finish")
        while finish.is_running():
            writer.call("INCR", "count")
            time.sleep(0.01)
    finish.ends(1, "still takes writes", "min-replicas-to-write")
    tool.resume()
    assert statuses(target) == ["open"]
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    assert "warning" not in follow(source, target, "--finish").ends(0, "the target takes writes")
    tool.ends(0)
    assert_same(source, target)


def test_finish_notices_a_write_that_comes_a_second_later() -> None:
    source, target = Redis(), Slotcast()
    caught_up(source, target, follow(source, target))
    began, finish = time.monotonic(), follow(source, target, "--finish")
    time.sleep(1)
    source.call("SET", "heartbeat", 1)
    was_held_up = time.monotonic() - began >= QUIET_S
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    if was_held_up:
        pytest.skip("the machine was too busy to write in time")
    finish.ends(0)
    assert_same(source, target)


def test_finish_refuses_a_paused_source() -> None:
    moves = [(Redis(kind), Slotcast(), flags) for kind, flags in (("redis7", []), ("valkey", ["--by-scan"]))]
    for source, target, flags in moves:
        caught_up(source, target, follow(source, target, *flags))
        source.call("CLIENT", "PAUSE", 300_000, "WRITE")
    for finish in [follow(source, target, "--finish", *flags) for source, target, flags in moves]:
        finish.ends(1, "CLIENT PAUSE")
    for source, target, flags in moves:
        with source.connect() as writer:
            writer.send(encode("SET", "held", 1))
            source.call("CONFIG", "SET", "min-replicas-to-write", 99)
            follow(source, target, "--finish", *flags).ends(0)
            source.call("CLIENT", "UNPAUSE")
            with contextlib.suppress(ReplyError):
                writer.read()
        assert_same(source, target)


def test_expiry_and_pings_are_no_writes() -> None:
    for kind in ("redis8", "valkey"):
        source, target = Redis(kind, "--repl-ping-replica-period", 1, "--hz", 100), Slotcast()
        source.pipeline(("SET", n, n, "PX", 50 * n) for n in range(1, 400))
        source.pipeline(("HSETEX", "hash", "PX", 50 * n, "FIELDS", 1, n, n) for n in range(1, 400))
        caught_up(source, target, follow(source, target))
        assert "still takes writes" not in follow(source, target, "--finish").ends(0, "warning: the source does not refuse writes")


def test_finish_fetches_the_rest_if_no_tool_runs() -> None:
    source, target = Redis(), Slotcast()
    follow(source, target, "--finish").ends(1, "the target has no import")
    import_and_kill(source, target)
    source.pipeline(("INCR", n % 50) for n in range(2000))
    follow(source, target, "--finish").ends(0, "fetches the rest")
    follow(source, target, "--abort").ends(1, "nothing was removed")
    follow(source, target).ends(1, "not empty")
    assert_same(source, target)
    assert source.info()["sync_full"] == "1"
    source.kill()
    follow(source, target, "--finish").ends(0, "finished earlier")


def test_a_lost_source_needs_its_flag() -> None:
    source, target = Redis(), Slotcast()
    import_and_kill(source, target)
    before = contents(source)
    follow(source, target, "--finish", "--source-lost").ends(1, "the source is not lost")
    source.kill()
    follow(source, target, "--finish").ends(1, "--source-lost")
    source.restart()
    follow(source, target, "--finish").ends(1, "writes that the source no longer knows")
    follow(source, target, "--finish", "--source-lost").ends(0, "may be missing")
    assert (contents(target), statuses(target)) == (before, ["ended"])


def test_half_a_copy_can_only_be_aborted() -> None:
    source, target = Redis("redis7", "--repl-diskless-sync-delay", 600), Slotcast()
    tool = follow(source, target)
    wait("the copy is asked for", lambda: source.info()["sync_full"] == "1")
    source.kill()
    follow(source, target, "--finish", "--source-lost").ends(1, "the first copy is not whole")
    follow(source, target, "--abort").ends(0, "aborted")
    tool.ends(1, "aborted")
    target.call("SET", "mine", 1)
    follow(source, target, "--abort").ends(0, "nothing was removed")
    assert target.call("GET", "mine") == "1"


def test_a_kill_between_two_shards_is_mended() -> None:
    source, target = Redis(), SlotcastCluster()
    name = import_and_kill(source, target)

    target.call("IMPORT", "ABORT", 0, name)
    for flags in ([], ["--finish"]):
        follow(source, target, *flags).ends(1, "run --abort again")
    follow(source, target, "--abort").ends(0)
    assert (contents(target), statuses(target)) == ({}, ["none"] * 3)

    target.call("IMPORT", "BEGIN", 0, f"a{name}")
    follow(source, target, "--abort").ends(0)
    target.call("IMPORT", "BEGIN", 0, f"b{name}")
    assert import_and_kill(source, target) == f"b{name}"

    before = contents(source)
    target.call("IMPORT", "END", 0, f"b{name}")
    source.kill()
    for flags in ([], ["--abort"]):
        follow(source, target, *flags).ends(1, "run --finish again")
    follow(source, target, "--finish").ends(0)
    assert (contents(target), statuses(target)) == (before, ["ended"] * 3)


def test_a_shard_that_breaks_after_another_has_ended_can_be_aborted() -> None:
    source, target = Redis(), SlotcastCluster()
    name = import_and_kill(source, target)
    target.call("IMPORT", "END", 0, name)
    target.call("SET", "{b}mine", 1)
    with contextlib.suppress(ReplyError):
        target.call("IMPORT", "APPLY", 8000, name, "late", "", 1, "following", 0, 0, 0, encode("NOSUCH", "key"))
    assert statuses(target) == ["ended", "broken", "open"]
    follow(source, target, "--finish").ends(1, "--abort")
    follow(source, target, "--abort").ends(0, "keep their keys", "FLUSHALL on each master")
    assert (target.call("GET", "{b}mine"), statuses(target)) == ("1", ["ended", "none", "none"])
    follow(source, target, "--finish").ends(1, "aborted")
    for node in target.masters():
        node.call("FLUSHALL")
    caught_up(source, target, follow(source, target))
    cut_over(source, target)
