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
import os
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from clusters import SLOTS, claim, is_free, wait_until
from programs import SLOTCAST, binary
from resp import Connection, ReplyError, encode, fields

HOST = "127.0.0.1"
PATIENCE_S = 60
BUS_OFFSET = 10000
PIPELINE = 1000
NUMBERS = itertools.count(1)


def wait(what: str, condition: Callable[[], object], timeout: float = PATIENCE_S) -> None:
    """A refused connection or an error reply counts as "not yet"."""
    wait_until(what, condition, timeout)


def claimed_ports() -> Iterator[int]:
    for base in random.sample(range(11000, 20000, 10), 900):
        if claim(base) and claim(base + BUS_OFFSET):
            yield from (port for port in range(base, base + 10) if is_free(port) and is_free(port + BUS_OFFSET))


PORTS = claimed_ports()
PORTS_LOCK = threading.Lock()


def new_port() -> int:
    """A port that no other test takes, nor its bus port."""
    with PORTS_LOCK:
        return next(PORTS)


class Process:
    """A program that runs in a `folder` of its own. The end of its output is shown if the test fails."""

    def __init__(self, name: str, words: Sequence[object], env: dict[str, str] | None = None) -> None:
        self.folder = Path(tempfile.gettempdir()) / f"{next(NUMBERS):02}-{name}"
        self.folder.mkdir()
        self.words, self.env = list(words), {**os.environ, **(env or {})}
        self.launch()

    def launch(self) -> None:
        with (self.folder / "output.log").open("ab") as log:
            self.earlier_bytes = log.tell()
            words = list(map(str, self.words))
            self.process = subprocess.Popen(words, cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def output(self) -> str:
        """Standard output and error since the last start."""
        return (self.folder / "output.log").read_bytes()[self.earlier_bytes :].decode(errors="replace")

    def is_running(self) -> bool:
        return self.process.poll() is None

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Like `wait`, but fails as soon as this process has ended."""

        def holds() -> object:
            was_running, result = self.is_running(), None
            try:
                result = condition()
            finally:
                assert result or was_running, f"{self.folder.name} ended before {what}:\n{self.output()[-2000:]}"
            return result

        wait(what, holds)

    def wait_for(self, text: str) -> None:
        self.wait_until(f"it prints {text!r}", lambda: text in self.output())

    def ends(self, code: int, *texts: str) -> str:
        """Waits for its end, asserts the exit code and that it has printed these texts, and returns its output."""
        ended, said = self.process.wait(PATIENCE_S), self.output()
        assert ended == code, f"{self.folder.name} ended with {ended}, not {code}:\n{said[-4000:]}"
        assert all(text in said for text in texts), f"{self.folder.name} did not print all of {texts}:\n{said[-4000:]}"
        return said

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def terminate(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE_S)

    def pause(self) -> None:
        """Returns once all its threads stand still, which is some time after the signal."""
        self.process.send_signal(signal.SIGSTOP)
        if self.is_running():
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def restart(self) -> None:
        """Kills it first, if it runs."""
        self.kill()
        self.launch()


class Server(Process):
    """One server. With a `password` it requires that, and `call` sends it; `url` never has it."""

    def __init__(self, kind: str, flags: Sequence[object], port: int | None = None, password: str | None = None,
                 env: dict[str, str] | None = None) -> None:
        self.port, self.password = port or new_port(), password
        self.url = f"redis://{HOST}:{self.port}"
        secret = ["--requirepass", password] if password else []
        super().__init__(f"{kind}-{self.port}", [binary(kind), *flags, "--port", self.port, "--bind", HOST, "--dir", ".", *secret], env)

    def launch(self) -> None:
        super().launch()
        self.wait_until(f"port {self.port} answers", lambda: self.call("PING"))

    def connect(self, db: int = 0) -> Connection:
        connection = Connection(self.port, timeout=PATIENCE_S)
        if self.password:
            connection.call("AUTH", self.password)
        if db:
            connection.call("SELECT", db)
        return connection

    def call(self, *words: object, db: int = 0) -> Any:
        with self.connect(db) as connection:
            return connection.call(*words)

    def pipeline(self, requests: Iterable[Sequence[object]], db: int = 0) -> list[Any]:
        """Any number of requests on one connection."""
        replies, rest = [], iter(requests)
        with self.connect(db) as connection:
            while some := list(itertools.islice(rest, PIPELINE)):
                connection.send(b"".join(encode(*words) for words in some))
                replies += [connection.read() for _ in some]
        return replies

    def info(self, section: str = "everything") -> dict[str, str]:
        return fields(self.call("INFO", section))

    def masters(self) -> list["Server"]:
        return [self]


class Redis(Server):
    """A single Redis or Valkey, which saves nothing and allows DEBUG."""

    def __init__(self, kind: str = "redis7", *flags: object, password: str | None = None) -> None:
        self.kind, self.flags = kind, flags
        usual = ["--save", "", "--repl-diskless-sync-delay", 0, "--repl-backlog-size", "64mb", "--enable-debug-command", "yes"]
        super().__init__(kind, [*usual, *(["--masterauth", password] if password else []), *flags], password=password)

    def is_in_sync(self) -> bool:
        return self.info("replication").get("master_link_status") == "up"

    def new_replica(self) -> "Redis":
        replica = Redis(self.kind, *self.flags, "--replicaof", HOST, self.port, password=self.password)
        wait("the replica is in sync", replica.is_in_sync)
        return replica


def replicated(master: Server, replica: Server) -> None:
    """Waits until the replica has all writes so far. After a diskless copy its link is "up" for up to a second before the first comes."""
    offset = int(master.info("replication")["master_repl_offset"])
    wait("the replica has the writes", lambda: int(replica.info("replication")["master_repl_offset"]) >= offset)


class Sentinel:
    """A `master`, its `replica`, and one `sentinel`, which `url` names. `call` asks the master."""

    NAME = "mymaster"

    def __init__(self, kind: str = "redis7", *flags: object, password: str | None = None) -> None:
        self.master = Redis(kind, *flags, password=password)
        self.replica = self.master.new_replica()
        settings = {"monitor": f"{HOST} {self.master.port} 1", "down-after-milliseconds": 2000, "failover-timeout": 5000}
        settings |= {"auth-pass": password} if password else {}
        file = self.master.folder / "sentinel.conf"
        file.write_text("".join(f"sentinel {name} {self.NAME} {value}\n" for name, value in settings.items()))
        self.sentinel = Server(kind, [file, "--sentinel"])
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

    nodes: Sequence[Server]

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
        return list(dict.fromkeys(self.at(master[1]) for _, _, master, *_ in sorted(self.call("CLUSTER", "SLOTS"))))

    def call(self, *words: object) -> Any:
        node, deadline = self.running()[0], time.monotonic() + PATIENCE_S
        while True:
            try:
                return node.call(*words)
            except ReplyError as error:
                if not str(error).startswith(("MOVED", "CLUSTERDOWN", "TRYAGAIN")) or time.monotonic() > deadline:
                    raise
                if str(error).startswith("MOVED") and (named := self.at(int(str(error).rpartition(":")[2]))).is_running():
                    node = named
                else:
                    time.sleep(0.05)

    def wait_serving(self) -> None:
        def serves(node: Server) -> bool:
            led = sum(last - first + 1 for first, last, master, *_ in node.call("CLUSTER", "SLOTS") if self.at(master[1]).is_running())
            return led == SLOTS and fields(node.call("CLUSTER", "INFO"))["cluster_state"] == "ok"

        wait("all slots are served", lambda: all(map(serves, self.running())))


class RedisCluster(Cluster):
    """Three masters, whose slots are divided differently from slotcast's. The first `replicas` of them have a replica each."""

    RANGES = ((0, 3999), (4000, 11999), (12000, SLOTS - 1))

    def __init__(self, kind: str = "redis7", *flags: object, replicas: int = 0, password: str | None = None) -> None:
        own = ["--cluster-enabled", "yes", "--cluster-node-timeout", 3000]
        self.nodes = nodes = [Redis(kind, *own, *flags, password=password) for _ in range(3 + replicas)]
        for epoch, (node, slots) in enumerate(zip(nodes, self.RANGES), 1):
            node.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
            node.call("CLUSTER", "ADDSLOTSRANGE", *slots)
        for one, other in itertools.combinations(nodes, 2):
            one.call("CLUSTER", "MEET", HOST, other.port)
        for master, replica in zip(nodes, nodes[3:]):
            wait("a replica knows its master", lambda m=master, r=replica: r.call("CLUSTER", "REPLICATE", m.call("CLUSTER", "MYID")))
            wait("the replica is in sync", replica.is_in_sync)
        wait("all know the replicas", lambda: all(node.call("CLUSTER", "NODES").count("slave") == replicas for node in nodes))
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
    """Three nodes, each with one of `standalone_ports` too."""

    def __init__(self, *flags: object, shards: int = 3, password: str | None = None) -> None:
        ports, self.standalone_ports = [new_port() for _ in range(3)], [new_port() for _ in range(3)]
        own = ["--cluster-enabled", "yes", "--cluster-shards", shards, "--cluster-seeds", *(f"{HOST}:{port}" for port in ports), *flags]
        self.nodes = [Server("slotcast", [*own, "--standalone-port", s], port, password) for port, s in zip(ports, self.standalone_ports)]
        self.wait_serving()

    def call(self, *words: object, db: int = 0) -> Any:
        if not db:
            return super().call(*words)
        node = self.running()[0]
        with Connection(self.standalone_ports[self.nodes.index(node)], timeout=PATIENCE_S) as connection:
            if node.password:
                connection.call("AUTH", node.password)
            connection.call("SELECT", db)
            return connection.call(*words)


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
    keys, value = [f"mark:{n}" for n in range(16)], str(next(NUMBERS))
    for key in keys:
        source.call("SET", key, value)
    (tool.wait_until if tool else wait)("the target has caught up", lambda: all(target.call("GET", key) == value for key in keys))
