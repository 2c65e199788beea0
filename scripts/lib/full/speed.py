"""How fast a full cluster is beside Valkey with two replicas."""

from collections.abc import Iterator
from contextlib import ExitStack

from measure import Case, interleaved
from sections import Row, Setup, rows_of

from .cases import is_wanted
from .generator import Report
from .loads import MAXMEMORY_MIB, PIPELINES, VALUE, Lookups, Writes, miss_rate
from .targets import Nodes, Replicated, Target, limited

Goals = dict[int, dict[str, tuple[str, float]]]

SET_GOALS: Goals = {
    1: {"throughput": (">=", 0.5), "p99_us": ("<=", 2.0)},
    16: {"throughput": (">=", 0.8), "p99_us": ("<=", 2.0)},
}
ZIPF_GOALS: Goals = {1: {"throughput": (">=", 0.9)}, 16: {"throughput": (">=", 1.2)}}


class Settling:
    """A load for `interleaved` whose runs end when the target is quiet: what it does late counts as its own CPU."""

    def __init__(self, load: Writes | Lookups, targets: list[Target]) -> None:
        self.load, self.targets = load, {target.port: target for target in targets}
        self.reports: dict[str, list[Report]] = {target.name: [] for target in targets}

    def run(self, port: int, case: Case, _keys: int, seconds: float, _cluster: bool) -> Report:
        target = self.targets[port]
        report = self.load.run(target, case.pipeline, "--seconds", seconds)
        target.settle()
        self.reports[target.name].append(report)
        return report


def compared(setup: Setup, op: str, load: Writes | Lookups, goals: Goals) -> Iterator[Row]:
    pipelines = [pipeline for pipeline in PIPELINES if is_wanted(setup, f"{op}-p{pipeline}")]
    if not pipelines:
        return
    with ExitStack() as stack:
        flags = limited(MAXMEMORY_MIB)
        targets = [Nodes(stack, flags), Replicated(stack, setup, flags)]
        for target in targets:
            load.warm(target)
            target.settle()
        for pipeline in pipelines:
            settling = Settling(load, targets)
            samples = interleaved(settling, targets, Case(op, VALUE, pipeline), 0, setup.seconds, setup.rounds)
            row = rows_of(f"{op}-p{pipeline}", samples)
            row.further_goals = tuple((f"{name} / {targets[1].name}", *goal) for name, goal in goals[pipeline].items())
            if isinstance(load, Lookups):
                row.figures["hits_percent"] = {name: 100 * (1 - miss_rate(runs)) for name, runs in settling.reports.items()}
            row.notes += [note for target in targets for note in target.take_notes()]
            yield row


def evicting(setup: Setup) -> Iterator[Row]:
    """SET of 1 KiB over ten times the keys that fit."""
    return compared(setup, "set", Writes(setup), SET_GOALS)


def zipf(setup: Setup) -> Iterator[Row]:
    """Cache-aside. An operation is a GET together with the SET that follows a miss."""
    return compared(setup, "zipf", Lookups(setup), ZIPF_GOALS)
