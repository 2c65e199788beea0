"""How fast a full cluster is beside a Valkey Cluster with as much memory, with and without early fills."""

from contextlib import ExitStack

from benchmarks.driver import Case, Rows, Sides, judged, sample_all
from benchmarks.generator import Load
from benchmarks.report import Sample
from benchmarks.sections.latency import EARLY, with_early_fills
from benchmarks.sections.replicated import with_wait
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Replicated, Target, divided, limited

from .loads import MAXMEMORY_MIB, PIPELINES, lookups, miss_rate, send_seeded, turn_over, writes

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


def send_and_settle(setup: Setup, target: Target, load: Load) -> Sample:
    """What a deployment does late counts as its own CPU."""
    report = send_seeded(setup, target, load)
    target.settle()
    return report


def measured(setup: Setup, load: Load, ours: Sides, theirs: Sides) -> Rows:
    """A row for each of our sides that is wanted; they share the peer's runs."""
    if not (cases := setup.wanted({f"{load['op']}-p{load['pipeline']}{'-early' * side.endswith(EARLY)}": side for side in ours})):
        return
    sides = {side: ours[side] for side in cases.values()} | theirs
    samples = sample_all(setup, Case(load, undisturbed=True, send=send_and_settle), sides)
    notes = [note for side in sides.values() for note in side.target.take_notes()]
    for name, side in cases.items():
        goals = tuple((figure + " / {peer}", *goal) for figure, goal in GOALS[name].items())
        row = judged(name, Case(load, further_goals=goals), samples, [side, *theirs])
        if load["op"] == "zipf":
            row.figures["hits_percent"] = {each: 100 * (1 - miss_rate(samples[each])) for each in row.figures}
        row.notes += notes
        yield row


def speed(setup: Setup) -> Rows:
    for load in (writes(MAXMEMORY_MIB), lookups(MAXMEMORY_MIB)):
        if not any(name.startswith(load["op"]) for name in setup.wanted(GOALS)):
            continue
        with ExitStack() as stack:
            nodes = Nodes(stack, setup.ours, limited(MAXMEMORY_MIB))
            peer = Replicated(stack, setup.valkey(), divided(MAXMEMORY_MIB))
            ours = with_early_fills(nodes)
            for target in (nodes, peer):
                turn_over(setup, target, MAXMEMORY_MIB, load)
            for target in (nodes, peer):
                target.settle()
            for pipeline in PIPELINES:
                yield from measured(setup, load | {"pipeline": pipeline}, ours, with_wait(peer))
