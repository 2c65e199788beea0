"""The CPU time that subscribers cost the nodes: the difference from a run without any, in the same round."""

import math
import statistics
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import Row, Sample, Spread, medians, say
from benchmarks.sections.fleet.deployment import Deployment
from benchmarks.sections.fleet.recording import describe, record
from benchmarks.sections.fleet.scripts import Script
from benchmarks.sections.fleet.subscribers import start_replayer
from benchmarks.sections.fleet.workers import Program, Workers, misses
from benchmarks.setup import Setup

GOAL_CORES = 0.25
# Ten times the subscribers may cost twelve times as much.
GOAL_OVER_PROPORTION = 1.2
SETTLE_S = 1.0
MAX_STALENESS_S = 2.0
# The half-width of a mean's interval, in standard errors.
MARGIN = 2


class Fleet:
    """Grows and shrinks between no subscribers, the real ones, and all. Those that leave are killed, so that nothing of them remains."""

    def __init__(self, stack: ExitStack, deployment: Deployment, scripts: Sequence[Script]) -> None:
        self.deployment = deployment
        self.scripts = scripts
        self.workers = Workers(deployment, "django")
        self.real_stack = stack.enter_context(ExitStack())
        self.replay_stack = stack.enter_context(ExitStack())
        self.real: list[Program] = []
        self.replayer: Program | None = None

    def resize(self, count: int) -> None:
        real = self.deployment.setup.options.workers
        if count <= real:
            self.replay_stack.close()
            self.replayer = None
        if not count:
            self.real_stack.close()
            self.real = []
        if count and not self.real:
            self.real = self.workers.start(self.real_stack, real)
        if count > real and not self.replayer:
            self.replayer = start_replayer(self.replay_stack, self.deployment, self.scripts)
        time.sleep(SETTLE_S)

    def check(self) -> None:
        """Subscribers that do not keep up would cost less than they should."""
        if any(misses(program.report()) for program in self.real):
            self.deployment.notes.append("some reads of the real workers were no hits")
        if self.replayer:
            report = self.replayer.report()
            if report["errors"]:
                raise RuntimeError(f"replayed subscribers got {report['errors']} error replies")
            if report["losses"] or any(stream["age_s"] > MAX_STALENESS_S for stream in report["streams"]):
                self.deployment.notes.append("replayed subscribers lost connections, or were not confirmed in time")


def observe(deployment: Deployment, seconds: float) -> Sample:
    """Of all nodes, for each second."""
    counters = {"commands": "total_commands_processed", "bytes_sent": "total_net_output_bytes"}
    before = {figure: deployment.counted(name) for figure, name in counters.items()}
    began = time.monotonic()
    cores = deployment.cores_used(seconds)
    elapsed = time.monotonic() - began
    return {"cpu_ms": 1000 * cores} | {figure: (deployment.counted(name) - before[figure]) / elapsed for figure, name in counters.items()}


def interval(values: Sequence[float]) -> Spread:
    """The mean, less and plus its margin. One value has no bounds."""
    mean = statistics.mean(values)
    margin = MARGIN * statistics.stdev(values) / math.sqrt(len(values)) if len(values) > 1 else math.inf
    return Spread(mean, mean - margin, mean + margin)


def quotient(above: Spread, below: Spread) -> Spread:
    """A cost that noise has made zero or negative must not pass for a small quotient."""

    def divide(dividend: float, divisor: float) -> float:
        return max(dividend, 0) / divisor if divisor > 0 else math.inf

    return Spread(divide(above.median, below.median), divide(above.low, below.high), divide(above.high, below.low))


def row_of(name: str, samples: Mapping[int, list[Sample]]) -> Row:
    _, few, many = samples
    row = Row(name, {f"{count} subscribers": medians(rounds, rounds[0]) for count, rounds in samples.items()}, {})
    means = {}
    for count in (few, many):
        percent = [(sample["cpu_ms"] - without["cpu_ms"]) / 10 for sample, without in zip(samples[count], samples[0], strict=True)]
        row.ratios[f"% of a core for {count}, rounds"] = Spread.of(percent)
        row.ratios[f"% of a core for {count}, mean"] = means[count] = interval(percent)
    row.ratios[f"{many} / {few}"] = quotient(means[many], means[few])
    if means[few].low <= 0:
        row.notes.append(f"the cost of {few} is within the noise, so {many} / {few} says little: take more --rounds")
    if means[many].median <= 0:
        row.notes.append(f"{many} subscribers seem to cost nothing, so no goal is judged: the machine is too busy, or --rounds too few")
        return row
    if means[many].median <= 100 * GOAL_CORES < means[many].high:
        row.notes.append(f"the noise is too great to tell whether {many} meet their goal: take more --rounds")
    row.goal = (f"% of a core for {many}, mean", "<=", 100 * GOAL_CORES)
    row.further_goals = ((f"{many} / {few}", "<=", round(GOAL_OVER_PROPORTION * many / few, 2)),)
    return row


def measure(setup: Setup, name: str, _case: None, deployment: Deployment) -> Rows:
    """Each run is followed by one without writes, which must meet the goals too.

    The writes cost far more than a few subscribers, so their noise can hide those. They also get cheaper as the machine gets busier,
    because more of them share a log entry, and that saving is subtracted from the subscribers' cost.
    """
    scripts = record(deployment)
    say(f"a recorded worker has {describe(scripts[0])}")
    counts = [0, setup.options.workers, setup.options.subscribers]
    with_writes: dict[int, list[Sample]] = {count: [] for count in counts}
    without_writes: dict[int, list[Sample]] = {count: [] for count in counts}
    with ExitStack() as stack:
        fleet = Fleet(stack, deployment, scripts)
        for _ in range(setup.rounds):
            for count in counts:
                fleet.resize(count)
                with deployment.writing():
                    with_writes[count].append(observe(deployment, setup.seconds))
                time.sleep(SETTLE_S)
                without_writes[count].append(observe(deployment, setup.seconds / 2))
                fleet.check()
            # Going up and down in turn cancels a steady drift, and starts the workers only in every other round.
            counts.reverse()
    row = row_of(name, with_writes)
    row.notes += deployment.take_notes()
    yield row
    yield row_of(f"{name} without writes", without_writes)
