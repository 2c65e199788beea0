"""Replicated writes between nodes that are far from each other: a section of scripts/bench."""

from contextlib import ExitStack
from dataclasses import asdict

from clusters import MASTERS
from delay import Delay, build_proxy
from latency import distant_fills
from measure import Case, Load, sample
from sections import Row
from targets import Nodes

FILLS_MS = 1
DELAYS_MS = (0, 0.2, 1, 10)
# Connections and pipeline. The least there are is one for each node: writers that are alone with their shard.
WRITERS = ((MASTERS, 1), (50, 1), (50, 16))


def written(setup, nodes, connections, pipeline):
    """What SETs by so many connections came to."""
    load = Load(setup.load_binary, nodes.load_cores, connections=connections)
    return asdict(sample(load, nodes, Case("set", 64, pipeline), setup.keys, setup.seconds, cluster=True))


def distance(setup):
    """Replicated SET of 64 B while everything between two nodes takes so long each way: one writer a node, then many; fills beside Valkey."""
    delays = [delay for delay in DELAYS_MS if setup.wanted("distance", f"{delay} ms")]
    wants_fills = setup.wanted("distance", f"fills {FILLS_MS} ms")
    if not delays and not wants_fills:
        return
    proxy = setup.delay or build_proxy()
    if wants_fills:
        yield from distant_fills(setup, Delay(proxy, FILLS_MS))
    for delay in delays:
        with ExitStack() as stack:
            nodes = Nodes(stack, delay=Delay(proxy, delay))
            figures = {f"{connections} connections, p{pipeline}": written(setup, nodes, connections, pipeline)
                       for connections, pipeline in WRITERS}
        yield Row(f"{delay} ms each way", figures, {})
