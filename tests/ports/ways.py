"""Every way into a server that takes writes: a Redis, a single node, and each port of a cluster's leader, follower and empty node."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from bad_disk import BadDisk, restart_on_bad_disk
from harness import HOST, Redis, Server, new_port, wait


class Way(NamedTuple):
    name: str
    server: Server
    port: int
    # Where its keys can be read and written.
    keys_port: int


class Site:
    """The cluster has one shard. Node 0 leads it, 1 and 2 follow, and 3 has no replica."""

    def __init__(self) -> None:
        debug = ["--enable-debug-command", "yes"]
        self.redis = Redis("redis8")
        self.single = Server("slotcast", debug)
        ports = sorted(new_port() for _ in range(4))
        self.standalone = [new_port() for _ in ports]
        replica_ports = [new_port() for _ in ports]
        flags = [*debug, "--cluster-enabled", "yes", "--cluster-shards", 1, "--cluster-replace-after", 3600]
        flags += ["--cluster-seeds", *(f"{HOST}:{seed}" for seed in ports[:3])]
        self.nodes = [
            Server("slotcast", [*flags, "--standalone-port", standalone, "--replica-port", replica], port)
            for port, standalone, replica in zip(ports, self.standalone, replica_ports)
        ]
        self.settle()
        self.disks: list[BadDisk] = [restart_on_bad_disk(node) for node in self.nodes[:3]]
        self.settle()
        in_cluster = [
            ("leader's port", 0, ports[0]),
            ("follower's port", 1, ports[1]),
            ("replica port", 1, replica_ports[1]),
            ("standalone at the leader", 0, self.standalone[0]),
            ("standalone at a follower", 1, self.standalone[1]),
            ("standalone without a replica", 3, self.standalone[3]),
        ]
        ways = [Way(name, server, server.port, server.port) for name, server in (("Redis", self.redis), ("single node", self.single))]
        ways += [Way(name, self.nodes[node], port, self.standalone[node]) for name, node, port in in_cluster]
        self.ways = {way.name: way for way in ways}

    def servers(self) -> list[Server]:
        return [self.redis, self.single, *self.nodes]

    def settle(self) -> None:
        def is_settled(node: Server) -> bool:
            return node.call("CLUSTER", "HEALTH")[0] == "good" and node.call("CLUSTER", "SLOTS")[0][2][1] == self.nodes[0].port

        wait("the cluster is healthy, and its first node leads", lambda: all(map(is_settled, self.nodes)))

    @contextmanager
    def hung_disks(self) -> Iterator[None]:
        for disk in self.disks:
            disk.set(hung=1)
        try:
            yield
        finally:
            for disk in self.disks:
                disk.set(hung=0)

    def close(self) -> None:
        for server in self.servers():
            server.kill()


ALONE = ["Redis", "single node"]
STANDALONE = ["standalone at the leader", "standalone at a follower", "standalone without a replica"]
CLUSTER_WRITERS = ["leader's port", *STANDALONE]
READERS = ["follower's port", "replica port"]
