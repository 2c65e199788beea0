"""A cluster of one shard, for tests that talk to a follower as if it were a standalone Redis."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from clusters import SlotcastCluster

# From the nodes' ports to their standalone ports: those that are claimed with them for `replica-port`.
OFFSET = 2000


@contextlib.contextmanager
def follower(binary: str) -> Iterator[tuple[SlotcastCluster, int]]:
    """The cluster, and the standalone port of a node that does not lead."""
    cluster = SlotcastCluster("--cluster-shards 1 --enable-debug-command yes", binary=Path(binary).resolve())
    # scripts/cluster puts the node's number in place of {node}; the first port is a multiple of ten.
    cluster.flags += f" --standalone-port {(cluster.base + OFFSET) // 10}{{node}}"
    with cluster:
        node = next(node for node in (1, 2, 3) if not cluster.owned_slots(node, cluster.port(node)))
        yield cluster, int(cluster.ask(node, "CONFIG", "GET", "standalone-port")[1])
