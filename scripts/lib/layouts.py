"""GET and SET with three shards and with one, each beside Valkey in the same layout: the section `cluster` of scripts/bench."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field

from measure import Case
from sections import Row, Setup, rows_of
from sides import Side, compare, fill, sending
from targets import Nodes, Replicated
from valkey import beside_valkey


@dataclass(frozen=True)
class Workload:
    """A load, at full speed unless it has a `rate`, and its goals beside Valkey without and with `WAIT 1`."""

    case: Case
    goals: dict[str, tuple[str, float]] = field(default_factory=dict)
    goals_with_wait: dict[str, tuple[str, float]] = field(default_factory=dict)
    rate: int | None = None

    def name(self, shards: int) -> str:
        return self.case.name + (f" {self.rate}/s" if self.rate else "") + (" 1-shard" if shards == 1 else f" {shards}-shards")


WORKLOADS = {
    3: [
        Workload(Case("get", 64, 1), {"throughput": (">=", 1.05)}),
        Workload(Case("set", 64, 1), {"p50_us": ("<=", 3.0), "cpu_us": ("<=", 2.0)}, rate=5000),
        Workload(Case("set", 64, 1), {"throughput": (">=", 0.75)}),
        Workload(Case("set", 64, 16), {"throughput": (">=", 1.2)}),
        Workload(Case("set", 64, 64), {"throughput": (">=", 1.2)}),
    ],
    1: [
        Workload(Case("set", 64, 1), {"throughput": (">=", 0.85)}, {"throughput": (">=", 1.3)}),
        Workload(Case("set", 64, 16)),
    ],
}


def measured(setup: Setup, name: str, workload: Workload, ours: list[Nodes], theirs: Replicated) -> Row:
    plain, waiting = Side(theirs), Side(theirs, waits=True)
    sides = [*map(Side, ours), plain, *([waiting] if workload.case.op == "set" else [])]
    pace = ["--rate", workload.rate] if workload.rate else []
    row: Row = rows_of(f"replicated {name}", compare(setup, sides, sending(setup, workload.case, *pace)))
    row.further_goals = tuple((f"{figure} / {side.name}", *goal)
                              for side, goals in ((plain, workload.goals), (waiting, workload.goals_with_wait))
                              for figure, goal in goals.items())
    for target in (*ours, theirs):
        target.settle()
        row.notes += target.take_notes()
    return row


def cluster(setup: Setup) -> Iterator[Row]:
    """Three nodes beside Valkey with a primary and two replicas for each shard, everything on all cores."""
    for shards, workloads in WORKLOADS.items():
        wanted = [each for each in workloads if setup.wanted("cluster", each.name(shards))]  # type: ignore[operator]
        if not wanted:
            continue
        with ExitStack() as stack:
            ours = [Nodes(stack, shards=shards)]
            if setup.earlier:
                ours.append(Nodes(stack, shards=shards, earlier=setup.earlier))
            theirs = Replicated(stack, beside_valkey(setup)[1], shards=shards)
            fill(setup, [*ours, theirs])
            for workload in wanted:
                yield measured(setup, workload.name(shards), workload, ours, theirs)
