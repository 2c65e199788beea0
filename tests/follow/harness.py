"""Sources, targets and the tool, as processes. Each is ready when its constructor returns, and ends with its test.

    source, target = Redis("valkey"), SlotcastCluster(shards=3)
    source.call("SET", "a", 1)
    tool = follow(source, target)
    tool.wait_for("following")
    caught_up(source, target)
    follow(source, target, "--finish").ends(0)
    tool.ends(0)

Replies are as `resp.Connection` gives them. `programs.binary` names the kinds of servers.
"""

import itertools
from collections.abc import Callable
from typing import Any

import launcher
from clusters import SLOTS, is_up, join_redis, leaders_at, route, seed_flags
from launcher import Process
from loopback import HOST, new_port
from programs import SLOTCAST, binary
from waiting import PATIENCE_S  # noqa: F401 (the tests take it from here)
from waiting import wait_until as wait

MARKS = itertools.count(1)


class Server(launcher.Server):
    """A server by its kind."""

    def __init__(self, kind: str, *arguments: Any, **options: Any) -> None:
        super().__init__(binary(kind), *arguments, **options)

    def masters(self) -> list[Server]:
        return [self]


class Redis(Server):
    """A single Redis or Valkey, which saves nothing and allows DEBUG."""

    def __init__(self, kind: str = "redis7", *flags: object, password: str | None = None) -> None:
        self.kind, self.flags = kind, flags
        usual = ["--save", "", "--repl-diskless-sync-delay", 0, "--repl-backlog-size", "64mb", "--enable-debug-command", "yes"]
        super().__init__(kind, [*usual, *(["--masterauth", password] if password else []), *flags], password=password)

    def new_replica(self) -> Redis:
        replica = Redis(self.kind, *self.flags, "--replicaof", HOST, self.port, password=self.password)
        wait("the replica is in sync", replica.is_in_sync)
        return replica


def replicated(master: Server, replica: Server) -> None:
    """Waits until the replica has all writes so far. After a diskless copy its link is "up" for up to a second before the first comes."""
    offset = int(master.info("replication")["master_repl_offset"])
    wait("the replica has the writes", lambda: int(replica.info("replication")["master_repl_offset"]) >= offset)


class SentinelServer(Server):
    """One Sentinel, which watches the master under this name."""

    def __init__(self, master: Redis, name: str, quorum: int = 1, settings: dict[str, object] | None = None) -> None:
        port = new_port()
        lines = {"monitor": f"{HOST} {master.port} {quorum}", **(settings or {})}
        file = master.folder / f"sentinel-{port}.conf"
        file.write_text("".join(f"sentinel {setting} {name} {value}\n" for setting, value in lines.items()))
        super().__init__(master.kind, [file, "--sentinel"], port)


class Sentinel:
    """A `master`, its `replica`, and one `sentinel`, which `url` names. `call` asks the master."""

    NAME = "mymaster"

    def __init__(self, kind: str = "redis7", *flags: object, password: str | None = None) -> None:
        self.master = Redis(kind, *flags, password=password)
        self.replica = self.master.new_replica()
        settings = {"down-after-milliseconds": 2000, "failover-timeout": 5000}
        settings |= {"auth-pass": password} if password else {}
        self.sentinel = SentinelServer(self.master, self.NAME, settings=settings)
        self.url, self.port = self.sentinel.url, self.sentinel.port
        wait("Sentinel knows the replica", lambda: any("ok" in known for known in self.sentinel.call("SENTINEL", "REPLICAS", self.NAME)))

    def call(self, *words: object, db: int = 0) -> Any:
        return self.master.call(*words, db=db)

    def masters(self) -> list[Server]:
        return [self.master]

    def fail_over(self, kill: bool = True) -> None:
        """Kills the master, or has Sentinel depose it alive. Afterwards `master` and `replica` have changed places.
        Writes that the old master takes during this call may be lost."""
        replicated(self.master, self.replica)
        if kill:
            self.master.kill()
        else:
            wait("Sentinel begins a failover", lambda: self.sentinel.call("SENTINEL", "FAILOVER", self.NAME))
        promoted = [HOST, str(self.replica.port)]
        wait("Sentinel names the replica", lambda: self.sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.NAME) == promoted)
        self.master, self.replica = self.replica, self.master


class Cluster:
    """`nodes`, of which `url` names the first that runs. `call` follows redirects."""

    nodes: list[Server]

    def running(self) -> list[Server]:
        return [node for node in self.nodes if node.is_running()]

    @property
    def url(self) -> str:
        return self.running()[0].url

    @property
    def port(self) -> int:
        return self.running()[0].port

    def at(self, port: int) -> Server:
        return {node.port: node for node in self.nodes}[port]

    def masters(self) -> list[Server]:
        """The nodes that lead slots, by their first slot."""
        return list(map(self.at, leaders_at(self.running()[0])))

    def call(self, *words: object) -> Any:
        return route(self.running(), *words)

    def wait_serving(self) -> None:
        def serves(node: Server) -> bool:
            led = sum(last - first + 1 for first, last, master, *_ in node.call("CLUSTER", "SLOTS") if self.at(master[1]).is_running())
            return led == SLOTS and is_up(node)

        wait("all slots are served", lambda: all(map(serves, self.running())))


class RedisCluster(Cluster):
    """Three masters, whose slots are divided differently from slotcast's. The first `replicas` of them have a replica each."""

    RANGES = ((0, 3999), (4000, 11999), (12000, SLOTS - 1))

    def __init__(self, kind: str = "redis7", *flags: object, replicas: int = 0, password: str | None = None) -> None:
        own = ["--cluster-enabled", "yes", "--cluster-node-timeout", 3000]
        self.nodes = [Redis(kind, *own, *flags, password=password) for _ in range(3 + replicas)]
        join_redis(self.nodes, 3, self.RANGES)
        self.wait_serving()

    def fail_over(self, kill: bool = True) -> None:
        """`nodes[3]` replaces `nodes[0]`, which is killed, or else hands over in order."""
        replicated(self.nodes[0], self.nodes[3])
        if kill:
            self.nodes[0].kill()
        self.nodes[3].call("CLUSTER", "FAILOVER", *(["TAKEOVER"] if kill else []))
        wait("the replica has the slots", lambda: self.masters()[0] is self.nodes[3])
        self.wait_serving()


class Slotcast(Server):
    """A single node."""

    def __init__(self, *flags: object, journal: bool = False, password: str | None = None) -> None:
        super().__init__("slotcast", ["--save", "", "--appendonly", "yes" if journal else "no", *flags], password=password)


class SlotcastCluster(Cluster):
    """Nodes that each have one of `standalone_ports` too."""

    def __init__(self, *flags: object, shards: int = 3, password: str | None = None, nodes: int = 3) -> None:
        ports = [new_port() for _ in range(nodes)]
        own = [*seed_flags(ports), "--cluster-shards", shards, *flags]
        self.nodes = [Server("slotcast", own, port, password, further=["standalone"]) for port in ports]
        self.standalone_ports = [node.ports["standalone"] for node in self.nodes]
        self.wait_serving()

    def call(self, *words: object, db: int = 0) -> Any:
        if not db:
            return super().call(*words)
        node = self.running()[0]
        return node.call(*words, db=db, port=node.ports["standalone"])


Side = Server | Sentinel | Cluster


def undisturbed(side: Side, read: Callable[[], Any]) -> Any:
    """Reads from a side's masters while its nodes agree who those are: the keys of a shard whose leadership moves may be listed by none."""
    results = []

    def views() -> set[frozenset[tuple[int, int, int]]]:
        if not isinstance(side, Cluster):
            return {frozenset([(0, SLOTS - 1, side.port)])}
        return {frozenset((first, last, master[1]) for first, last, master, *_ in node.call("CLUSTER", "SLOTS")) for node in side.running()}

    def is_read() -> bool:
        view, *others = views()
        if others or sum(last - first + 1 for first, last, _ in view) < SLOTS:
            return False
        results.append(read())
        return views() == {view}

    wait("all masters are read", is_read)
    return results[-1]


def slotcast(*words: object, env: dict[str, str] | None = None) -> Process:
    """Starts any command of the binary."""
    return Process("tool", [SLOTCAST, *words], env)


def follow(source: Side | str, target: Side | str, *flags: object, env: dict[str, str] | None = None) -> Process:
    """Starts `slotcast follow`; a side may be a URL."""
    return slotcast("follow", *(side if isinstance(side, str) else side.url for side in (source, target)), *flags, env=env)


def caught_up(source: Side, target: Side, tool: Process | None = None) -> None:
    """Writes the keys `mark:0` to `mark:15`, which reach every shard from every master, and waits until the target has them.
    Fails at once if the `tool` ends."""
    keys, value = [f"mark:{n}" for n in range(16)], str(next(MARKS))
    for key in keys:
        source.call("SET", key, value)
    (tool.wait_until if tool else wait)("the target has caught up", lambda: all(target.call("GET", key) == value for key in keys))
