"""Whether maxmemory predicts the process, while nearly every SET evicts."""

from contextlib import ExitStack
from dataclasses import dataclass

from benchmarks.driver import Rows
from benchmarks.report import Row, Spread
from benchmarks.setup import Kind, Setup
from benchmarks.targets import Nodes, Replicated, Single, Target, divided, info, limited

from .loads import MAXMEMORY_MIB, PIPELINES, send_seeded, turn_over, writes

PEAK = "peak RSS / maxmemory"
OVER_EARLIER = "peak RSS / earlier"
ACCOUNTED = "accounted / RSS"
ACCOUNTED_GOAL = 0.9


@dataclass(frozen=True)
class Shape:
    """What is started. No `shards`: a single node."""

    shards: int | None
    mib: int
    goal: float
    has_peer: bool = False


SHAPES = {
    "rss-3-shards": Shape(3, MAXMEMORY_MIB, 1.35, has_peer=True),
    "rss-12-shards": Shape(12, MAXMEMORY_MIB, 1.35),
    "rss-2gb": Shape(3, 2048, 1.15),
    "rss-single": Shape(None, MAXMEMORY_MIB, 1.12, has_peer=True),
}


def start(stack: ExitStack, shape: Shape, kind: Kind) -> Target:
    if shape.shards is None:
        return Single(stack, kind, limited(shape.mib))
    if kind.is_peer:
        return Replicated(stack, kind, divided(shape.mib, shape.shards), shards=shape.shards)
    return Nodes(stack, kind, limited(shape.mib), shards=shape.shards)


def accounted(target: Target) -> float | None:
    """The share of its RSS that a node can name, on the node where that is least; None if the server does not say."""
    nodes = [info(port, "memory") for port in target.ports]
    if any("used_memory_accounted" not in node for node in nodes):
        return None
    return min(int(node["used_memory_accounted"]) / int(node["used_memory_rss"]) for node in nodes)


def strain(setup: Setup, target: Target, mib: int) -> list[float]:
    """Fills it and goes on writing; gives what it accounted for at the end of each run."""
    shares = []
    turn_over(setup, target, mib, writes(mib))
    for pipeline in PIPELINES * setup.rounds:
        send_seeded(setup, target, writes(mib) | {"pipeline": pipeline})
        shares.append(accounted(target))
    # A snapshot that the last writes made due belongs to the peak.
    target.settle()
    return [share for share in shares if share is not None]


def resident(setup: Setup) -> Rows:
    """The peak RSS of the largest node; each server alone and fresh, as a peak never falls."""
    for case, shape in setup.wanted(SHAPES).items():
        row = Row(case, {}, {}, (PEAK, "<=", shape.goal))
        for kind in setup.builds + ([setup.valkey()] if shape.has_peer else []):
            is_ours = kind is setup.ours
            with ExitStack() as stack:
                target = start(stack, shape, kind)
                shares = strain(setup, target, shape.mib)
                peak_mib = target.peak_rss() / 2**20
                row.figures[target.name] = {"peak_rss_mib": peak_mib, "keys": target.keys()}
            row.ratios[PEAK if is_ours else f"{PEAK}, {target.name}"] = Spread.of([peak_mib / shape.mib])
            row.notes += target.take_notes()
            if is_ours and shares:
                row.ratios[ACCOUNTED] = Spread.of(shares)
                row.further_goals = ((ACCOUNTED, ">=", ACCOUNTED_GOAL),)
            if kind.name == "earlier":
                row.ratios[OVER_EARLIER] = Spread.of([row.ratios[PEAK].median * shape.mib / peak_mib])
                row.further_goals += ((OVER_EARLIER, "<=", 1.0),)
        yield row
