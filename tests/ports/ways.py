"""Every way into a server that takes writes: a Redis, a single node, and each port of a cluster's leader, follower and empty node."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

import certificates
from bad_disk import BadDisk, restart_on_bad_disk
from clusters import is_healthy, leaders_at, seed_flags
from harness import Redis, Server, new_port, wait

DEBUG = ["--enable-debug-command", "yes"]
FURTHER_PORTS = ["standalone", "replica", "tls", "tls-standalone", "tls-replica"]


class Way(NamedTuple):
    name: str
    server: Server
    port: int
    # Where its keys can be read and written.
    keys_port: int


@cache
def certificate_folder() -> Path:
    return certificates.make(Path(tempfile.mkdtemp()))


def held_shards(node: Server) -> list[int]:
    return node.call("INVALIDATIONS", "STATUS")[::2]


class Cluster:
    """Nodes 0 to 2 have all shards, and lead one each as far as there are any. A further node has no replica of the first shard.

    Several shards would spread to a fourth node. So there two further nodes form another region, and divide its replicas among them.
    With `first_version`, node 0 understands only that format version.
    """

    def __init__(self, shards: int, first_version: int | None = None) -> None:
        self.shards = shards
        self.is_upgraded = first_version is None
        ports = sorted(new_port() for _ in range(4 if shards == 1 else 5))
        flags = [*DEBUG, *seed_flags(ports[:3]), "--cluster-shards", shards, "--cluster-replace-after", 3600]
        flags += [*certificates.flags(certificate_folder()), "--tls-auth-clients", "no"]
        self.nodes = []
        for port in ports:
            region = ["--cluster-region", "near" if port in ports[:3] else "far"] if shards > 1 else []
            env = {"SLOTCAST_VERSION": str(first_version)} if first_version and port == ports[0] else None
            self.nodes.append(Server("slotcast", [*flags, *region], port, env=env, further=FURTHER_PORTS))
        self.standalone = [node.ports["standalone"] for node in self.nodes]
        # For each port, the one that serves the same with TLS.
        self.tls = {node.port: node.ports["tls"] for node in self.nodes}
        self.tls |= {node.ports[name]: node.ports[f"tls-{name}"] for node in self.nodes for name in ("standalone", "replica")}
        self.settle()
        wait("the replicas are in their places", lambda: not any(node.call("CLUSTER", "ARRANGE") for node in self.nodes))
        first = min(held_shards(self.nodes[0]))
        wait("a node lacks the first shard", lambda: any(first not in held_shards(node) for node in self.nodes[3:]))
        empty = next(at for at in range(3, len(ports)) if first not in held_shards(self.nodes[at]))
        ways = [
            ("leader's port", 0, ports[0]),
            ("follower's port", 1, ports[1]),
            ("replica port", 1, self.nodes[1].ports["replica"]),
            ("standalone at the leader", 0, self.standalone[0]),
            ("standalone at a follower", 1, self.standalone[1]),
            ("standalone without a replica", empty, self.standalone[empty]),
        ]
        self.ways = {name: Way(name, self.nodes[node], port, self.standalone[node]) for name, node, port in ways}

    def servers(self) -> list[Server]:
        return self.nodes

    def settle(self, leaders: list[Server] | None = None) -> None:
        ports = [node.port for node in leaders or self.nodes[: self.shards]]
        wait(f"the cluster is healthy, and {ports} lead", lambda: all(is_healthy(node) and leaders_at(node) == ports for node in self.nodes))

    def close(self) -> None:
        for server in self.servers():
            server.kill()


class Site(Cluster):
    """A cluster of one shard, a Redis and a single node."""

    def __init__(self) -> None:
        self.redis = Redis("redis8")
        self.single = Server("slotcast", DEBUG)
        self.divided: Cluster | None = None
        super().__init__(1)
        self.disks: list[BadDisk] = [restart_on_bad_disk(node) for node in self.nodes[:3]]
        self.settle()
        self.ways = {name: Way(name, server, server.port, server.port) for name, server in zip(ALONE, self.servers())} | self.ways

    def servers(self) -> list[Server]:
        return [self.redis, self.single, *self.nodes]

    def cluster(self, layout: str) -> Cluster:
        """The one with three shards starts when it is first needed."""
        if layout == ONE_SHARD:
            return self
        self.divided = self.divided or Cluster(3)
        return self.divided

    def close_divided(self) -> None:
        if self.divided:
            self.divided.close()
        self.divided = None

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
        super().close()
        self.close_divided()


ONE_SHARD = "one shard"
THREE_SHARDS = "three shards"
LAYOUTS = [ONE_SHARD, THREE_SHARDS]
ALONE = ["Redis", "single node"]
STANDALONE = ["standalone at the leader", "standalone at a follower", "standalone without a replica"]
AT_LEADER, AT_FOLLOWER, WITHOUT_REPLICA = STANDALONE
CLUSTER_WRITERS = ["leader's port", *STANDALONE]
READERS = ["follower's port", "replica port"]
