"""What the standalone port costs: a section of scripts/bench."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from measure import CONNECTIONS, Case
from sections import OPS, Row, Setup, rows_of
from sides import Side, compare, fill, sending
from targets import Nodes, Target

THROUGHPUT_GOAL = 0.6
LATENCY_GOAL = 2.5
LONG_PIPELINE = 100
# Node 1 leads an only shard.
FOLLOWER = 2


@dataclass
class Comparison:
    """A load, and the figure that it is judged by."""

    name: str
    case: Case
    connections: int
    figure: str
    goal: tuple[str, float] | None = None


def standalone_port(name: str, nodes: Nodes, node: int) -> Target:
    """CPU counts for all the nodes."""
    return Target(name, [nodes.cluster.standalone_port(node)], nodes.pids)


def measured(setup: Setup, ports: list[Target], comparison: Comparison) -> Row:
    """The first port over the second, and over a third of the earlier release, than which it is to be no worse."""
    samples = compare(setup, [Side(port) for port in ports], sending(setup, comparison.case, connections=comparison.connections))
    row: Row = rows_of(comparison.name, samples)
    if comparison.goal:
        row.goal = (f"{comparison.figure} / {ports[1].name}", *comparison.goal)
        row.further_goals = tuple((f"{comparison.figure} / {earlier.name}", comparison.goal[0], 1.0) for earlier in ports[2:])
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
    with contextlib.ExitStack() as stack:
        one = Nodes(stack, shards=1, plain=True)
        earlier = [Nodes(stack, shards=1, plain=True, earlier=setup.earlier)] if setup.earlier and forwarded else []
        fill(setup, [one, *earlier])
        follower = standalone_port("follower, 1 shard", one, FOLLOWER)
        ports = [follower, Target("leader's port", one.ports, one.pids)]
        ports += [standalone_port("earlier follower", nodes, FOLLOWER) for nodes in earlier]
        yield from (measured(setup, ports, each) for each in forwarded)
        if spread:
            three = Nodes(stack, plain=True)
            fill(setup, [three])
            yield from (measured(setup, [standalone_port("any node, 3 shards", three, 1), follower], each) for each in spread)
