"""Each refusal of --finish leads to a finished move if the operator does what it says."""

import contextlib
import threading
from collections.abc import Callable

import pytest

from gate import Gate
from harness import Redis, Slotcast, caught_up, follow, slotcast, wait
from moves import cut_over, fill, finish, following, obey, settings
from resp import ReplyError, encode


class Interposer(Gate):
    """Calls `act` before each IMPORT request with this verb. If that returns a request, it is sent instead."""

    def __init__(self, port: int, verb: bytes, act: Callable[[], object]) -> None:
        super().__init__(port)
        self.verb, self.act = verb, act

    def replacement(self, words: list[bytes]) -> bytes:
        other = self.act() if words[:2] == [b"IMPORT", self.verb] else None
        return other if isinstance(other, bytes) else super().replacement(words)


def test_a_write_at_the_last_moment_is_found_and_the_advice_stops_others() -> None:
    source, target = Redis("redis7", "--min-replicas-max-lag", 0), Slotcast()
    before = settings(source)
    following(source, target).kill()
    is_ending = threading.Event()

    def write() -> None:
        is_ending.set()
        source.call("SET", "late", 1)

    gate = Interposer(target.port, b"END", write)
    gate.loses = lambda _: is_ending.is_set()
    obey(source, follow(source, gate.url, "--finish").ends(1, "took a write just then", "--verify"))
    with contextlib.suppress(ReplyError):
        source.call("SET", "later", 1)
    assert source.call("EXISTS", "later") == 0
    follow(source, target, "--verify").ends(1, '"late"')
    target.call("SET", "late", 1)
    obey(source, finish(source, target))
    assert settings(source) == before


@pytest.mark.long
def test_a_source_that_takes_writes() -> None:
    source, target = Redis(), Slotcast()
    following(source, target)
    # A write in each of its rounds, however slow the machine is.
    gate = Interposer(target.port, b"STATUS", lambda: source.call("INCR", "n"))
    obey(source, follow(source, gate.url, "--finish").ends(1, "still takes writes"))
    assert "warning" not in finish(source, target)


@pytest.mark.long
def test_a_paused_source() -> None:
    source, target = Redis("redis8"), Slotcast()
    caught_up(source, target, following(source, target))
    source.call("CLIENT", "PAUSE", 300_000, "WRITE")
    with source.connect() as writer:
        writer.send(encode("SET", "held", 1))
        obey(source, follow(source, target, "--finish").ends(1, "end the pause"))
        source.call("CLIENT", "UNPAUSE")
        assert "NOREPLICAS" in str(writer.element())
    finish(source, target)


@pytest.mark.long
def test_a_source_that_is_away_and_returns_without_a_write() -> None:
    source, target = Redis(), Slotcast()
    fill(source, 1)
    source.call("SAVE")
    caught_up(source, target, tool := following(source, target))
    tool.kill()
    follow(source, target, "--finish", "--source-lost").ends(1, "without --source-lost")
    source.kill()
    follow(source, target, "--finish").ends(1, "run --finish again when the source answers")
    source.restart()
    follow(source, target, "--finish").ends(1, "`slotcast follow SOURCE URL` copies it again")
    following(source, target)
    cut_over(source, target)


@pytest.mark.long
def test_a_source_that_restarts_empty_is_given_up_or_left_behind() -> None:
    for flags in (["--abort"], ["--finish", "--source-lost"]):
        source, target = Redis(), Slotcast()
        fill(source, 1)
        tool = following(source, target)
        source.restart()
        tool.ends(1, " ".join(flags))
        follow(source, target, *flags).ends(0)
        fill(source, 1)
        if flags == ["--abort"]:
            following(source, target)
        cut_over(source, target)


@pytest.mark.long
def test_half_a_copy_and_a_target_that_refuses_once() -> None:
    source, target = Redis("redis7", "--repl-diskless-sync-delay", 600), Slotcast()
    tool = follow(source, target)
    wait("the copy is asked for", lambda: source.info()["sync_full"] == "1")
    source.kill()
    follow(source, target, "--finish", "--source-lost").ends(1, "`slotcast backup`", "--abort")
    slotcast("backup", target.url, "saved").ends(0)
    follow(source, Interposer(target.port, b"ABORT", lambda: encode("GET")).url, "--abort").ends(1, "run --abort again")
    follow(source, target, "--abort").ends(0)
    tool.ends(1)
    source = Redis()
    caught_up(source, target, following(source, target))
    follow(source, Interposer(target.port, b"END", lambda: encode("GET")).url, "--finish").ends(1, "run --finish again")
    finish(source, target)
