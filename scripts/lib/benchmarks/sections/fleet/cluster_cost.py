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
from benchmarks.sections.fleet.subscribers import followed_nodes, start_replayer
from benchmarks.sections.fleet.workers import MAX_STALENESS_S, Program, Workers, misses
from benchmarks.setup import Setup

GOAL_CORES = 0.25
# Ten times the subscribers may cost twelve times as much.
GOAL_OVER_PROPORTION = 1.2
SETTLE_S = 1.0
# Student's t: the half-width of a mean's 95 % interval in standard errors, for one round, two, and so on. The last serves for more.
MARGINS = (math.inf, 12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36)
# The share of its time that the mean replayed connection may be behind its script.
MOST_LATE = 0.05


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
            self.replayer = start_replayer(self.replay_stack, self.deployment, self.scripts, followed_nodes(self.deployment))
        time.sleep(SETTLE_S)

    def late_s(self) -> float:
        return self.replayer.report()["late_s"] if self.replayer else 0

    def observe(self, seconds: float) -> Sample:
        """Subscribers that do not keep up would cost less than they should, so that is noted."""
        late_before = self.late_s()
        sample = observe(self.deployment, seconds)
        if self.late_s() - late_before > MOST_LATE * seconds:
            self.deployment.notes.append("replayed subscribers sent less than their scripts")
        self.check()
        return sample

    def check(self) -> None:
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
    """The mean, and its 95 % interval. One value has no bounds."""
    mean = statistics.mean(values)
    error = statistics.stdev(values) / math.sqrt(len(values)) if len(values) > 1 else math.inf
    margin = MARGINS[: len(values)][-1] * error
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
    # Noise must not pass for a small cost.
    row.ratios[f"% of a core for {many}, at most"] = Spread.of([means[many].high])
    row.goal = (f"% of a core for {many}, at most", "<=", 100 * GOAL_CORES)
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
                    with_writes[count].append(fleet.observe(setup.seconds))
                time.sleep(SETTLE_S)
                without_writes[count].append(fleet.observe(setup.seconds / 2))
            # Going up and down in turn cancels a steady drift, and starts the workers only in every other round.
            counts.reverse()
    notes = deployment.take_notes()
    for row in (row_of(name, with_writes), row_of(f"{name} without writes", without_writes)):
        row.notes += notes
        yield row
