"""Whether maxmemory predicts the process, while nearly every SET evicts."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

from measure import Spread
from sections import Row, Setup
from servers import Kind, RedisKind
from targets import Nodes, Replicated, Single, Target, divided, info, limited
from valkey import beside_valkey

from .cases import is_wanted
from .loads import MAXMEMORY_MIB, PIPELINES, Writes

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


def start(stack: ExitStack, setup: Setup, shape: Shape, kind: Kind) -> Target:
    if shape.shards is None:
        return Single(stack, kind, limited(shape.mib))
    if isinstance(kind, RedisKind):
        return Replicated(stack, kind, divided(shape.mib, shape.shards), shards=shape.shards)
    return Nodes(stack, limited(shape.mib), shards=shape.shards, earlier=None if kind is setup.kinds[0] else setup.earlier)


def accounted(target: Target) -> float | None:
    """The share of its RSS that a node can name, on the node where that is least; None if the server does not say."""
    nodes = [info(port, "memory") for port in target.ports]
    if any("used_memory_accounted" not in node for node in nodes):
        return None
    return min(int(node["used_memory_accounted"]) / int(node["used_memory_rss"]) for node in nodes)


def strain(setup: Setup, target: Target, mib: int) -> list[float]:
    """Fills it and goes on writing; gives what it accounted for at the end of each run."""
    load, shares = Writes(setup, mib), []
    load.warm(target)
    for pipeline in PIPELINES * setup.rounds:
        load.run(target, pipeline, "--seconds", setup.seconds)
        shares.append(accounted(target))
    # A snapshot that the last writes made due belongs to the peak.
    target.settle()
    return [share for share in shares if share is not None]


def resident(setup: Setup) -> Iterator[Row]:
    """The peak RSS of the largest node; each server alone and fresh, as a peak never falls."""
    for case, shape in SHAPES.items():
        if not is_wanted(setup, case):
            continue
        row = Row(case, {}, {}, (PEAK, "<=", shape.goal))
        ours, earlier = setup.kinds[0], Kind("earlier", setup.earlier) if setup.earlier else None
        for kind in filter(None, (ours, earlier, beside_valkey(setup)[1] if shape.has_peer else None)):
            is_ours = kind is ours
            with ExitStack() as stack:
                target = start(stack, setup, shape, kind)
                shares = strain(setup, target, shape.mib)
                peak_mib = target.peak_rss() / 2**20
                row.figures[target.name] = {"peak_rss_mib": peak_mib, "keys": target.keys()}
            row.ratios[PEAK if is_ours else f"{PEAK}, {target.name}"] = Spread.of([peak_mib / shape.mib])
            row.notes += target.take_notes()
            if is_ours and shares:
                row.ratios[ACCOUNTED] = Spread.of(shares)
                row.further_goals = ((ACCOUNTED, ">=", ACCOUNTED_GOAL),)
            if kind is earlier:
                row.ratios[OVER_EARLIER] = Spread.of([row.ratios[PEAK].median * shape.mib / peak_mib])
                row.further_goals += ((OVER_EARLIER, "<=", 1.0),)
        yield row
