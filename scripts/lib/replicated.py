"""What scripts and WAIT cost on three nodes, and how a node's work is spread over its threads: sections of scripts/bench."""

import contextlib
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from measure import Case, Load, Spread
from resp import Connection, encode
from sections import Row, Setup, rows_of
from sides import Report, Side, compare, fill, sending
from targets import Nodes, Replicated, Target
from valkey import beside_valkey

SCRIPT = "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return 1"
ONE_KEY = "hot"
# The load generator puts the number of one of a node's own keys in place of the signs.
KEYS = {"many": "key:############", "one": ONE_KEY}
PIPELINES = (1, 16)
WAIT_GOAL = 2.0
THREAD_GOAL = 0.35


@dataclass(frozen=True)
class Eval:
    """A script that reads a key and writes it."""

    keys: str
    pipeline: int
    op: str = "call"

    @property
    def name(self) -> str:
        return f"EVAL {self.keys} p{self.pipeline}"

    def words(self, keys: int, seconds: float) -> list[str | float]:
        return ["--op", "call", "--pipeline", self.pipeline, "--keys", keys, "--seconds", seconds,
                "--", "EVAL", SCRIPT, 1, KEYS[self.keys], "x" * 64]


def at_one_key(setup: Setup, case: Eval, side: Side) -> Report:
    """All connections go to the key's leader."""
    return Load(setup.load_binary, side.target.load_cores).run(side.target.port_of(ONE_KEY), case, setup.keys, setup.seconds)


def scripts(setup: Setup) -> Iterator[Row]:
    """Replicated EVAL of a GET and a SET on three shards, beside a Valkey Cluster and the release that --earlier names."""
    cases = [c for c in (Eval(keys, p) for keys in KEYS for p in PIPELINES) if setup.wanted("scripts", c.name)]  # type: ignore[operator]
    if not cases:
        return
    with contextlib.ExitStack() as stack:
        earlier = [Nodes(stack, earlier=setup.earlier)] if setup.earlier else []
        targets: list[Target] = [Nodes(stack), *earlier, Replicated(stack, beside_valkey(setup)[1])]
        fill(setup, targets)
        for case in cases:
            run = sending(setup, case) if case.keys == "many" else partial(at_one_key, setup, case)
            samples = compare(setup, [Side(target) for target in targets], run)
            yield rows_of(case.name, samples, ("throughput / earlier x 3", ">=", 1.0) if earlier else None)


def waited_us(port: int, seconds: float) -> float:
    """The median time of a SET and a WAIT for both replicas, sent together."""
    requests, times = encode("SET", ONE_KEY, "x") + encode("WAIT", 2, 0), []
    with Connection(port) as connection:
        end = time.monotonic() + seconds
        while (begun := time.monotonic()) < end:
            connection.send(requests)
            if (replies := [connection.read(), connection.read()]) != ["OK", 2]:
                raise RuntimeError(f"SET and WAIT are answered {replies}")
            times.append((time.monotonic() - begun) * 1e6)
    return Spread.of(times).median


def wait(setup: Setup) -> Iterator[Row]:
    """One client's SET with WAIT 2 on three shards, beside a Valkey Cluster."""
    if not setup.wanted("wait", "SET WAIT"):  # type: ignore[operator]
        return
    with contextlib.ExitStack() as stack:
        ours, theirs = Nodes(stack), Replicated(stack, beside_valkey(setup)[1])
        rounds = [[waited_us(target.port_of(ONE_KEY), setup.seconds) for target in (ours, theirs)] for _ in range(setup.rounds)]
    figures = {name: {"p50_us": Spread.of([pair[n] for pair in rounds]).median} for n, name in enumerate((ours.name, theirs.name))}
    name = f"p50_us / {theirs.name}"
    yield Row("SET WAIT", figures, {name: Spread.of([own / other for own, other in rounds])}, (name, "<=", WAIT_GOAL))


def threads_ns(pid: int) -> dict[tuple[str, str], int]:
    """CPU time so far, by a thread's id and name."""
    used = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):  # a worker that has just ended
            used[task.name, (task / "comm").read_text().strip()] = int((task / "schedstat").read_text().split()[0])
    return used


def shares(before: dict[tuple[str, str], int], after: dict[tuple[str, str], int]) -> list[tuple[float, str]]:
    """Each thread's part of the CPU time between, with its name; the busiest first."""
    used = [(ns - before.get(thread, 0), thread[1]) for thread, ns in after.items()]
    return sorted(((ns / sum(ns for ns, _ in used), name) for ns, name in used), reverse=True)


def threads(setup: Setup) -> Iterator[Row]:
    """The busiest thread's part of its node's CPU under pipelined SET, with 6 shards and 4 active threads."""
    cases = [c for c in (Case("set", 64, p) for p in (16, 64)) if setup.wanted("threads", c.name)]  # type: ignore[operator]
    if not cases:
        return
    load = Load(setup.load_binary, range(os.cpu_count() or 1))
    with contextlib.ExitStack() as stack:
        nodes = Nodes(stack, ["--io-threads", "4", "--io-threads-always-active", "yes"], shards=6)
        load.fill(nodes.port, setup.keys, 64, True)
        for case in cases:
            rounds = []
            for _ in range(setup.rounds):
                before = [threads_ns(pid) for pid in nodes.pids]
                load.run(nodes.port, case, setup.keys, setup.seconds, True)
                rounds.append(max(shares(earlier, threads_ns(pid)) for earlier, pid in zip(before, nodes.pids, strict=True)))
            figures = {nodes.name: {f"{n + 1}. {name} %": 100 * share for n, (share, name) in enumerate(rounds[-1][:5])}}
            yield Row(case.name, figures, {"busiest thread": Spread.of([found[0][0] for found in rounds])},
                      ("busiest thread", "<=", THREAD_GOAL))
