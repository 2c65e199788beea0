"""The CPU time that a worker spends on staying fresh."""

import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from benchmarks.report import Row, Sample, Spread, medians
from benchmarks.sections.cpu import threads_ns
from benchmarks.sections.fleet.deployment import WRITTEN_PREFIX, Deployment
from benchmarks.sections.fleet.workers import FEW, LEAST_READS_PER_SECOND, PREFIX, READS_PER_SECOND, Program, Workers, misses
from benchmarks.setup import Setup
from benchmarks.targets import cpu_us
from clusters import ROOT

GOAL_MS = 5
LEAST_HITS = 0.99
# A cache that nobody reads stops following after five seconds.
PAUSED_AFTER_S = 7


@dataclass(frozen=True)
class Case:
    kind: str
    prefix: str = PREFIX
    rate: int = READS_PER_SECOND
    count: int = FEW
    has_goal: bool = False


def cases(setup: Setup) -> dict[str, Case]:
    table = {}
    for kind in setup.options.libraries:
        table[f"{kind} other-prefix"] = Case(kind, count=setup.options.workers if kind == "django" else FEW, has_goal=True)
        table[f"{kind} own-prefix"] = Case(kind, prefix=WRITTEN_PREFIX)
        table[f"{kind} unread"] = Case(kind, rate=0)
    return table


def clocks(program: Program) -> tuple[float, float, float]:
    """The time in seconds, and the CPU time of the process and of its main thread in milliseconds."""
    pid = program.process.pid
    main_ns = next(ns for (thread, _), ns in threads_ns(pid).items() if thread == str(pid))
    return time.monotonic(), cpu_us(pid) / 1e3, main_ns / 1e6


def observe(programs: Sequence[Program], seconds: float) -> list[Sample]:
    """Each one's rates over the next so many seconds. Answering costs CPU time too, so the questions stay outside."""
    reports = [program.report() for program in programs]
    before = [clocks(program) for program in programs]
    time.sleep(seconds)
    after = [clocks(program) for program in programs]
    samples = []
    for program, earlier, first, last in zip(programs, reports, before, after, strict=True):
        elapsed, process, main = (end - start for start, end in zip(first, last, strict=True))
        report = program.report()
        sample = {"process_ms": process / elapsed, "other_threads_ms": (process - main) / elapsed}
        sample["reads"] = (report["reads"] - earlier["reads"]) / elapsed
        sample["misses"] = (misses(report) - misses(earlier)) / elapsed
        if "changes" in report:
            sample["changes"] = (report["changes"] - earlier["changes"]) / elapsed
        samples.append(sample)
    return samples


def summary(kind: str, workers: Sequence[Sample], controls: Sequence[Sample]) -> Sample:
    """The mean worker of a round. `fresh_ms` is the greater of the estimates that the library allows."""
    mean = {figure: statistics.mean(worker[figure] for worker in workers) for figure in workers[0]}
    other_threads = mean.pop("other_threads_ms")
    estimates = {}
    if controls:
        estimates["over_control_ms"] = mean["process_ms"] - statistics.mean(control["process_ms"] for control in controls)
    # In the other libraries the thread that reads also follows.
    if kind == "django":
        estimates["other_threads_ms"] = other_threads
    return {"fresh_ms": max(estimates.values(), default=mean["process_ms"]), **estimates, **mean}


def rounds_of(setup: Setup, case: Case, deployment: Deployment, tree: Path) -> list[Sample]:
    workers = Workers(deployment, case.kind, case.prefix, case.rate, tree)
    with ExitStack() as stack:
        # An earlier library may hear every write, and many such workers would saturate the machine.
        programs = workers.start(stack, case.count if tree == ROOT else FEW)
        controls = [] if case.kind == "rust" else workers.start(stack, FEW, is_control=True)
        with deployment.writing():
            time.sleep(setup.seconds if case.rate else max(setup.seconds, PAUSED_AFTER_S))
            runs = [observe([*programs, *controls], setup.seconds) for _ in range(setup.rounds)]
            if case.rate:
                workers.check_freshness(programs)
    return [{"workers": len(programs), **summary(case.kind, run[: len(programs)], run[len(programs) :])} for run in runs]


def measure(setup: Setup, name: str, case: Case, deployment: Deployment) -> Row:
    trees = {"each second": ROOT}
    if setup.options.earlier_tree and case.kind != "rust":
        trees["earlier"] = setup.options.earlier_tree.resolve()
    sides = {side: rounds_of(setup, case, deployment, tree) for side, tree in trees.items()}
    row = Row(name, {side: medians(rounds, rounds[0]) for side, rounds in sides.items()}, {}, notes=deployment.take_notes())
    for side, rounds in sides.items():
        figure = "% of a core, earlier" if side == "earlier" else "% of a core"
        percent = [sample["fresh_ms"] / 10 for sample in rounds]
        # A median would leave out what happens in few rounds, such as a full garbage collection.
        row.ratios[figure] = Spread(statistics.mean(percent), min(percent), max(percent))
    if case.rate:
        ours = sides["each second"]
        hits = 1 - sum(sample["misses"] for sample in ours) / sum(sample["reads"] for sample in ours)
        row.ratios["hits / reads"] = Spread.of([hits])
        row.ratios["reads a second"] = Spread.of([sample["reads"] for sample in ours])
    if case.has_goal:
        row.goal = ("% of a core", "<=", GOAL_MS / 10)
        row.further_goals = (("hits / reads", ">=", LEAST_HITS), ("reads a second", ">=", LEAST_READS_PER_SECOND))
    return row
