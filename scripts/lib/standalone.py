"""A cluster of one shard, for tests that talk to a follower as if it were a standalone Redis."""

import contextlib
from collections.abc import Iterator

from clusters import SlotcastCluster


@contextlib.contextmanager
def follower(binary: str) -> Iterator[tuple[SlotcastCluster, int]]:
    """The cluster, and the standalone port of a node that does not lead."""
    with SlotcastCluster("--cluster-shards 1 --enable-debug-command yes", binary=binary, plain=True) as cluster:
        node = next(node for node in (1, 2, 3) if not cluster.owned_slots(node, cluster.port(node)))
        yield cluster, cluster.standalone_port(node)
