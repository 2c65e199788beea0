"""The cutover to a target that is too small."""

import re

import pytest

from caches import MIB, highest, limits
from harness import Process, Redis, Slotcast, caught_up, follow, wait
from test_room import add_pages, moves_without_waiting, obey

PAGES = 8000


def waiting_for_room(policy: str) -> tuple[Redis, Slotcast, Process]:
    """The first copy is whole, and the writes since then do not fit."""
    source = Redis()
    target = Slotcast(*limits(8, policy))
    tool = follow(source, target)
    caught_up(source, target, tool)
    add_pages(source, PAGES)
    tool.wait_for("goes on when there is room")
    return source, target, tool


def test_finish_does_not_wait_for_room() -> None:
    source, target, tool = waiting_for_room("volatile-lru")
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    obey(follow(source, target, "--finish").ends(1, "the target is full", "run --finish again"), target)
    follow(source, target, "--finish").ends(0)
    tool.ends(0)
    follow(source, target, "--verify").ends(0, "no difference")


def test_a_target_that_has_everything_and_is_full_fails_a_strict_finish() -> None:
    source = add_pages(Redis(), 3600)
    target = Slotcast()
    caught_up(source, target, follow(source, target))
    target.call("CONFIG", "SET", "maxmemory", "2mb", "maxmemory-policy", "noeviction")
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    obey(follow(source, target, "--finish", "--strict").ends(1, "refused after the cutover"), target)
    follow(source, target, "--finish", "--strict").ends(0)
    assert target.call("SET", "written", 1) == "OK"


def test_the_spooled_writes_of_a_lost_source_are_kept() -> None:
    source, target, _ = waiting_for_room("noeviction")
    add_pages(source, PAGES, name="pushing")  # These push the earlier pages out of the sockets' buffers.
    wait("the source buffers nothing", lambda: re.search(r"flags=S .* omem=\d{1,5} ", source.call("CLIENT", "LIST")))
    source.kill()
    follow(source, target, "--finish", "--source-lost").ends(1, "the target is full", "may hold further writes")
    target.call("CONFIG", "SET", "maxmemory", 0)
    wait("the spool is applied", lambda: target.call("DBSIZE") >= PAGES)


def test_evicting_what_the_source_keeps_gets_a_warning() -> None:
    source = add_pages(Redis(), 3600)
    target = Slotcast(*limits(4))
    follow(source, target, "--check").ends(0, "that the source would keep")
    source.call("CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
    obey(follow(source, target, "--check").ends(0, "that the source would keep"), target)
    moves_without_waiting(source, target)
    assert target.info()["evicted_keys"] == "0"


@pytest.mark.long
def test_writes_go_on_while_keys_far_below_the_average_size_are_evicted() -> None:
    """The end of an import lowers the limit in the same way."""
    target = Slotcast(*limits(500, "volatile-lru"))
    target.pipeline(("SET", f"large:{number}", "x" * 100_000) for number in range(800))
    limit = highest(target, "used_memory") + 4 * MIB
    target.pipeline(("SET", number, "x" * 40, "EX", 86400) for number in range(400_000))
    excess = highest(target, "used_memory") - limit
    target.call("CONFIG", "SET", "maxmemory", limit)
    left = [1.0]
    while left[-1] > 0:
        target.call("SET", "written", 1)
        left.append((highest(target, "used_memory") - limit) / excess)
    assert sum(0.1 < part < 0.9 for part in left) > 1, left
