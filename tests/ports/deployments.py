"""The same deployments of Redis 8 and of slotcast: three hosts, one of which has the master."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from clusters import SlotcastCluster, is_healthy, join_redis
from harness import Redis, SentinelServer, Server, wait
from probe import ask

NAME = "mymaster"
# All keys have this hash tag. Its slot is in the first of three shards.
TAG = "{b}"


@dataclass(eq=False)
class Host:
    """What fails together, and its ports. A Redis has one port for both roles."""

    servers: list[Server]
    master_port: int
    replica_port: int
    sentinel_port: int = 0

    def ports(self) -> set[int]:
        return {self.servers[0].port, self.master_port, self.replica_port, self.sentinel_port}

    def end(self, how: str) -> None:
        for server in self.servers:
            if how == "stop":
                server.terminate()
            else:
                server.kill()

    def start(self) -> None:
        for server in self.servers:
            server.launch()


class Deployment:
    def __init__(self) -> None:
        self.hosts: list[Host] = []

    def others(self, *hosts: Host) -> list[Host]:
        return [host for host in self.hosts if host not in hosts]

    def at(self, port: object) -> Host:
        return {str(own): host for host in self.hosts for own in host.ports()}[str(port)]

    def named_by(self, host: Host) -> Host | None:
        """The master, as the host's Sentinel says."""
        address = ask(host.sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME).plain()
        return self.at(address[1]) if address else None

    def listed_by(self, host: Host) -> Host:
        """The master of the first slots, as the host's slot map says."""
        return self.at(min(host.servers[0].call("CLUSTER", "SLOTS"))[2][1])

    def let_decide(self, host: Host) -> None:
        """Makes the host's Sentinel the one that leads failovers, where there is such a thing."""

    def promote(self, host: Host) -> None:
        """Replaces a cluster's dead master, where the cluster does not do so by itself."""

    @contextmanager
    def isolating(self, host: Host) -> Iterator[None]:
        """Freezes the other hosts. The host cannot tell that from a network that drops its packets."""
        servers = [server for other in self.others(host) for server in other.servers]
        for server in servers:
            server.pause()
        yield
        for server in servers:
            server.resume()

    def close(self) -> None:
        for host in self.hosts:
            host.end("death")


class QuickSentinel(SentinelServer):
    """Discovers its peers quickly, and takes no freeze for a jump of its clock. A shorter PING-PERIOD would make it reject replicas."""

    def wait_ready(self) -> None:
        super().wait_ready()
        self.call("SENTINEL", "DEBUG", "INFO-PERIOD", 500, "PUBLISH-PERIOD", 200, "TILT-TRIGGER", 600_000)


class RedisSentinels(Deployment):
    def __init__(self) -> None:
        super().__init__()
        master = Redis("redis8")
        for redis in (master, master.new_replica(), master.new_replica()):
            # With a quorum above their number, Sentinels vote but begin no failover. So no vote is ever split.
            sentinel = QuickSentinel(master, NAME, 4, {"down-after-milliseconds": 1000})
            self.hosts.append(Host([redis, sentinel], redis.port, redis.port, sentinel.port))

    def let_decide(self, host: Host) -> None:
        host.servers[1].call("SENTINEL", "SET", NAME, "quorum", 2)


class RedisShard(Deployment):
    def __init__(self) -> None:
        super().__init__()
        nodes = [Redis("redis8", "--cluster-enabled", "yes", "--cluster-node-timeout", 2000) for _ in range(3)]
        self.hosts = [Host([node], node.port, node.port) for node in nodes]
        join_redis(nodes, 1)

    def promote(self, host: Host) -> None:
        host.servers[0].call("CLUSTER", "FAILOVER", "TAKEOVER")


class Nodes(Deployment):
    """slotcast. Without `replica_ports`, a follower's own port is the replica."""

    def __init__(self, shards: int = 1, sentinels: bool = False, replica_ports: bool = True) -> None:
        super().__init__()
        cluster = SlotcastCluster(f"--cluster-shards {shards}", replicas=replica_ports, plain=sentinels)
        cluster.start()
        for server in cluster.servers:
            ports = {name: server.port + offset for name, offset in cluster.offsets.items()}
            master_port = ports.get("standalone-port", server.port)
            self.hosts.append(Host([server], master_port, ports.get("replica-port", server.port), ports.get("sentinel-port", 0)))
        wait("the cluster is healthy", lambda: all(map(is_healthy, cluster.servers)))
        wait("the preferred node leads", lambda: all(self.listed_by(host) is self.hosts[0] for host in self.hosts))
        if sentinels:
            wait("the master is recorded", lambda: any("the Sentinels name" in host.servers[0].output() for host in self.hosts))
