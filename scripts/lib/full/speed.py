"""How fast a full cluster is beside a Valkey Cluster with as much memory, with and without early fills."""

from collections.abc import Iterator
from contextlib import ExitStack

from sections import Row, Setup, rows_of
from sides import Report, Side, compare, only, with_early_fills
from targets import Nodes, Replicated, divided, limited
from valkey import beside_valkey

from .cases import is_wanted
from .loads import MAXMEMORY_MIB, PIPELINES, Lookups, Writes, miss_rate

GOALS: dict[str, dict[str, tuple[str, float]]] = {
    "set-p1": {"throughput": (">=", 0.5), "p99_us": ("<=", 2.0)},
    "set-p16": {"throughput": (">=", 0.8), "p99_us": ("<=", 2.0)},
    "zipf-p1": {"throughput": (">=", 0.9)},
    "zipf-p16": {"throughput": (">=", 1.2)},
    "set-p1-early": {"throughput": (">=", 0.9), "p99_us": ("<=", 2.0)},
    "set-p16-early": {"throughput": (">=", 1.0), "p99_us": ("<=", 2.0)},
    "zipf-p1-early": {"throughput": (">=", 1.0)},
    "zipf-p16-early": {"throughput": (">=", 1.2)},
}


def measured(setup: Setup, load: Writes | Lookups, pipeline: int, ours: dict[str, Side], theirs: list[Side]) -> Iterator[Row]:
    """A row for each of our sides, by its case's name; they share the peer's runs."""
    reports: dict[Side, list[Report]] = {side: [] for side in (*ours.values(), *theirs)}

    def run(side: Side) -> Report:
        reports[side].append(load.run(side.target, pipeline, "--seconds", setup.seconds, *side.flags))
        # What it does late counts as its own CPU.
        side.target.settle()
        return reports[side][-1]

    samples = compare(setup, list(reports), run)
    notes = [note for side in reports for note in side.target.take_notes()]
    for case, side in ours.items():
        row = rows_of(case, only(samples, side, *theirs))
        row.further_goals = tuple((f"{name} / {theirs[0].name}", *goal) for name, goal in GOALS[case].items())
        if isinstance(load, Lookups):
            row.figures["hits_percent"] = {each.name: 100 * (1 - miss_rate(reports[each])) for each in (side, *theirs)}
        row.notes += notes
        yield row


def compared(setup: Setup, op: str, load: Writes | Lookups) -> Iterator[Row]:
    wanted = [case for case in GOALS if case.startswith(op) and is_wanted(setup, case)]
    if not wanted:
        return
    with ExitStack() as stack:
        nodes, peer = Nodes(stack, limited(MAXMEMORY_MIB)), Replicated(stack, beside_valkey(setup)[1], divided(MAXMEMORY_MIB))
        sides = [Side(nodes), *with_early_fills(setup, nodes)]
        for target in (nodes, peer):
            load.warm(target)
        for target in (nodes, peer):
            target.settle()
        for pipeline in PIPELINES:
            named = {f"{op}-p{pipeline}{'-early' if side.early else ''}": side for side in sides}
            if ours := {case: side for case, side in named.items() if case in wanted}:
                yield from measured(setup, load, pipeline, ours, [Side(peer), Side(peer, waits=True)])


def evicting(setup: Setup) -> Iterator[Row]:
    """SET of 1 KiB over ten times the keys that fit."""
    return compared(setup, "set", Writes(setup))


def zipf(setup: Setup) -> Iterator[Row]:
    """Cache-aside. An operation is a GET together with the SET that follows a miss."""
    return compared(setup, "zipf", Lookups(setup))
