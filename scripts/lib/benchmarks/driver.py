"""Takes tables of cases through their rounds. A table maps the name that --only matches to whatever describes the case."""

import os
import resource
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path

from benchmarks.generator import Load, fill, generate
from benchmarks.report import Goal, Row, Sample, say, speed_row
from benchmarks.setup import Setup
from benchmarks.targets import EVERYWHERE, QUIET_CORES, Target

# A run that the other deployments disturb so often counts all the same; its row then notes the foreign load.
MOST_RUNS = 3

Rows = Iterator[Row]


def drive[T, U](setup: Setup, cases: Mapping[str, T], start: Callable[[ExitStack, Setup], U],
                measure: Callable[[Setup, str, T, U], Row | Iterable[Row]]) -> Rows:
    """Measures the wanted cases on the servers that `start` returns. If none is wanted, nothing is started."""
    if wanted := setup.wanted(cases):
        with ExitStack() as stack:
            started = start(stack, setup)
            for name, case in wanted.items():
                rows = measure(setup, name, case, started)
                yield from [rows] if isinstance(rows, Row) else rows


def drive_apart[T](setup: Setup, cases: Mapping[str, T], measure: Callable[[Setup, str, T, ExitStack], Row | Iterable[Row]]) -> Rows:
    """For cases that each start their own servers, on the stack that they are given."""
    for name, case in cases.items():
        yield from drive(setup, {name: case}, lambda stack, _: stack, measure)


def take_turns[T, U](rounds: int, sides: Iterable[T], run: Callable[[T, int], U], rotates: bool = True) -> dict[T, list[U]]:
    """Calls `run` with each side and each round's number, from 1. If it `rotates`, every round begins one side later."""
    results: dict[T, list[U]] = {side: [] for side in sides}
    order = deque(results)
    for number in range(1, rounds + 1):
        for side in order:
            results[side].append(run(side, number))
        order.rotate(-1 if rotates else 0)
    return results


def with_table(rows: Iterable[Row], table: Callable[[list[Row]], str]) -> Rows:
    """Passes the rows on as they come, and then prints a table of them."""
    passed = []
    for row in rows:
        passed.append(row)
        yield row
    if passed:
        print(f"\n{table(passed)}", flush=True)


@contextmanager
def repeating(step: Callable[[], object], pause_s: float = 0) -> Iterator[None]:
    """Calls `step` again and again in another thread. Its failure is raised when the context ends."""
    over = threading.Event()

    def repeat() -> None:
        while not over.is_set():
            step()
            if pause_s:
                over.wait(pause_s)

    with ThreadPoolExecutor(1) as pool:
        repeats = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
        repeats.result()


@contextmanager
def noting_failure(case: str, failures: list[str]) -> Iterator[None]:
    """For tables that take hours: the other cases still run."""
    try:
        yield
    except (OSError, RuntimeError, subprocess.SubprocessError) as error:
        failures.append(f"{case} was not measured: {error}")
        say(failures[-1])


def unaccounted_us() -> float:
    """The machine's CPU time outside idle, less that of this process's children that have ended, such as load generators."""
    ticks = [int(part) for part in Path("/proc/stat").read_text().split()[1:9]]
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return ((sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK") - children.ru_utime - children.ru_stime) * 1e6


def observed(target: Target, run: Callable[[], Sample]) -> Sample:
    """The report of `run` with throughput, CPU per operation, and the share of the machine that other programs used."""
    before = target.cpu_us()
    machine = unaccounted_us()
    began = time.monotonic()
    report = run()
    available = (time.monotonic() - began) * 1e6 * len(EVERYWHERE)
    used = target.cpu_us() - before
    return report | {"throughput": report["operations"] / report["seconds"], "cpu_us": used / report["operations"],
                     "foreign": max(0.0, unaccounted_us() - machine - used) / available}


@dataclass(frozen=True)
class Side:
    """A deployment as it takes part in a comparison: with additions to the case's load, and in a context `during` its runs."""

    target: Target
    load: Load = field(default_factory=dict)
    during: Callable[[], AbstractContextManager[object]] = nullcontext


Sides = dict[str, Side]


@dataclass(frozen=True)
class Case:
    """A load for all sides. In the name of a goal, {peer} stands for the first side after ours that is no earlier build."""

    load: Load
    goal: Goal | None = None
    further_goals: tuple[Goal, ...] = ()
    # Repeats a run during which another side was busy: slotcast begins postponed snapshots seconds after its own run.
    undisturbed: bool = False
    # Every run begins without keys.
    emptied: bool = False
    send: Callable[[Setup, Target, Load], Sample] = generate


def sides_of(targets: Iterable[Target]) -> Sides:
    return {target.name: Side(target) for target in targets}


def filled(setup: Setup, sides: Sides, settles: bool = False) -> Sides:
    for side in sides.values():
        fill(setup, side.target, setup.keys, **side.load)
    for side in sides.values() if settles else ():
        side.target.settle()
    return sides


def sample(setup: Setup, case: Case, side: Side, sides: Iterable[Side] = ()) -> Sample:
    """One run of one of the `sides`."""
    others = {other.target for other in sides if case.undisturbed and other.target.pids != side.target.pids}
    with side.during():
        for _ in range(MOST_RUNS):
            if case.emptied:
                side.target.tell("FLUSHALL", "SYNC")
                side.target.settle()
            began = time.monotonic()
            before = {other: other.cpu_us() for other in others}
            found = observed(side.target, lambda: case.send(setup, side.target, case.load | side.load))
            busy = [other for other in others if other.cpu_us() - before[other] > QUIET_CORES * (time.monotonic() - began) * 1e6]
            if not busy:
                break
            for other in busy:
                other.settle()
    return found


def sample_all(setup: Setup, case: Case, sides: Sides, rotates: bool = True) -> dict[str, list[Sample]]:
    return take_turns(setup.rounds, sides, lambda name, _: sample(setup, case, sides[name], sides.values()), rotates)


def judged(name: str, case: Case, samples: Mapping[str, list[Sample]], sides: Sequence[str]) -> Row:
    """The first of these sides over the others."""
    peer = next(side for side in sides[1:] if not side.startswith("earlier"))
    goal, *further = ((goal[0].format(peer=peer), *goal[1:]) if goal else None for goal in (case.goal, *case.further_goals))
    return replace(speed_row(name, {side: samples[side] for side in sides}, goal), further_goals=tuple(further))


def compare(setup: Setup, name: str, case: Case, sides: Sides) -> Row:
    """The usual measurement for `drive`."""
    return judged(name, case, sample_all(setup, case, sides), list(sides))
