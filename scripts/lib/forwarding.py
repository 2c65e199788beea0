"""What the standalone port costs: a section of scripts/bench."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass

from measure import CONNECTIONS, Case, Load, interleaved, ratio
from sections import OPS, Row, Setup, ThreeNodes, rows_of

THROUGHPUT_GOAL = 0.6
LATENCY_GOAL = 2.5
LONG_PIPELINE = 100


@dataclass
class Port:
    """One of a cluster's ports; CPU counts for all its nodes."""

    name: str
    port: int
    pids: list[int]


@dataclass
class Comparison:
    """A load, and the figure that it is judged by."""

    name: str
    case: Case
    connections: int
    figure: str
    goal: tuple[str, float] | None = None


def compare(setup: Setup, ports: list[Port], comparison: Comparison) -> Row:
    """The first port over the second."""
    load = Load(setup.load_binary, range(os.cpu_count() or 1), connections=comparison.connections)
    samples = interleaved(load, ports, comparison.case, setup.keys, setup.seconds, setup.rounds)
    name = f"{comparison.figure} / {ports[1].name}"
    row: Row = rows_of(comparison.name, samples, (name, *comparison.goal) if comparison.goal else None)
    row.ratios[name] = ratio(samples[ports[0].name], samples[ports[1].name], comparison.figure)
    return row


def standalone(setup: Setup) -> Iterator[Row]:
    """A follower's standalone port beside the leader's own port, with one shard; then a pipeline over three shards beside one."""
    def wanted(comparisons: list[Comparison]) -> list[Comparison]:
        return [each for each in comparisons if setup.wanted("standalone", each.name)]  # type: ignore[operator]

    piped, lone, long = ([Case(op, 64, pipeline) for op in OPS] for pipeline in (16, 1, LONG_PIPELINE))
    forwarded = wanted([Comparison(case.name, case, CONNECTIONS, "throughput", (">=", THROUGHPUT_GOAL)) for case in piped]
                       + [Comparison(f"{case.name} alone", case, 1, "p50_us", ("<=", LATENCY_GOAL)) for case in lone])
    spread = wanted([Comparison(f"{case.name} alone over shards", case, 1, "p50_us") for case in long])
    if not forwarded and not spread:
        return
    load = Load(setup.load_binary, range(os.cpu_count() or 1))
    with contextlib.ExitStack() as stack:
        one = ThreeNodes(stack, "--cluster-shards 1", plain=True)
        leader = one.cluster.only_leader()
        own = Port("leader's port", one.cluster.port(leader), one.pids)
        follower = Port("follower, 1 shard", one.cluster.standalone_port(leader % 3 + 1), one.pids)
        load.fill(own.port, setup.keys, 64)
        yield from (compare(setup, [follower, own], each) for each in forwarded)
        if spread:
            three = ThreeNodes(stack, plain=True)
            load.fill(three.port, setup.keys, 64, True)
            divided = Port("any node, 3 shards", three.cluster.standalone_port(1), three.pids)
            yield from (compare(setup, [divided, follower], each) for each in spread)
