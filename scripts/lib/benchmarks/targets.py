"""The servers that scripts/bench measures, alike to it whether they are one process, a cluster, or a master with replicas."""

import ctypes
import os
import resource
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import resp
from benchmarks.delay import Delay
from benchmarks.setup import Kind
from clusters import MASTERS, STOP_S, SlotcastCluster, join_redis
from launcher import Process, Server
from loopback import OFFSETS, free_base_port, release
from resp import ReplyError, fields
from waiting import wait_until

EVERYWHERE = range(os.cpu_count() or 1)
QUIET_CORES = 0.1
QUIET_FOR_S = 0.1
QUIET_WITHIN_S = 60
# A master that drops a replica for lagging goes on with less to do, and would be measured as faster than it is.
KEEP_REPLICAS = ["--client-output-buffer-limit", "replica 0 0 0"]
SYNC_AT_ONCE = ["--repl-diskless-sync-delay", "0"]
LAG_NOTED_S = 0.25
COPIES = 3
DEFAULT_BACKLOG_MIB = 10
FORMED_WITHIN_S = 60
# At the default pace, the gossip of a new Valkey Cluster would take up to ten seconds.
FORMING_PING_MS = 100
WHOLE_WITHIN_S = 900
# The Sentinel port's place is claimed with a node's port, and no benchmark has both.
METRICS_OFFSET = OFFSETS["sentinel-port"]
# The default of cluster-shards.
SHARD_PER_NODE = 0
MIB = 2**20
LIBC = ctypes.CDLL(None)


def limited(mib: int, policy: str = "allkeys-lru") -> list[str]:
    """The flags of a cache."""
    return ["--maxmemory", f"{mib}mb", "--maxmemory-policy", policy]


def divided(mib: int, shards: int = MASTERS) -> list[str]:
    """The flags of a Valkey Cluster that has `mib` in all, as three slotcast nodes do. Its backlog counts against the limit."""
    return ["--maxmemory", str(mib * MIB // shards), "--maxmemory-policy", "allkeys-lru",
            "--repl-backlog-size", str(DEFAULT_BACKLOG_MIB * MIB // shards)]


def pinned(cores: Sequence[int]) -> list[str]:
    return ["taskset", "-c", ",".join(map(str, cores))]


def allow_open_files(count: int) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, count)), hard))


def cpu_us(pid: int) -> float:
    """User and system time so far. By the process's own clock: /proc counts in steps of 10 ms."""
    clock = ctypes.c_int()
    if error := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"process {pid} has no CPU clock")
    return time.clock_gettime_ns(clock.value) / 1000


def rss_bytes(pid: int, figure: str = "VmRSS") -> int:
    return int(fields(Path(f"/proc/{pid}/status").read_text())[figure].split()[0]) * 1024


def peak_rss(pid: int) -> int:
    return rss_bytes(pid, "VmHWM")


def ask(port: int, *words: object) -> Any:
    return resp.ask(port, *words, timeout=60)


def info(port: int, section: str) -> dict[str, str]:
    return fields(ask(port, "INFO", section))


def is_saving(port: int) -> bool:
    return info(port, "persistence")["rdb_bgsave_in_progress"] != "0"


class Target:
    """Processes that serve one keyspace. `ports` are those of its masters; `notes` is what makes its figures doubtful."""

    clustered = False
    load_cores: Sequence[int] = EVERYWHERE

    def __init__(self, name: str, ports: list[int], servers: list[Server]) -> None:
        self.name = name
        self.ports = ports
        self.servers = servers
        self.notes: list[str] = []

    @property
    def port(self) -> int:
        return self.ports[0]

    @property
    def pids(self) -> list[int]:
        return [server.process.pid for server in self.servers]

    def at(self, port: int) -> Target:
        """The same processes, for a load that sends everything to this port."""
        target = Target(self.name, [port], self.servers)
        target.load_cores = self.load_cores
        return target

    def call(self, *words: object) -> Any:
        return ask(self.port, *words)

    def port_of(self, key: str) -> int:
        """That of the key's master."""
        try:
            ask(self.port, "EXISTS", key)
        except ReplyError as error:
            if not str(error).startswith("MOVED"):
                raise
            return int(str(error).rsplit(":", 1)[1])
        return self.port

    def tell(self, *words: object) -> None:
        """Sends a command to every master."""
        for port in self.ports:
            ask(port, *words)

    def cpu_us(self) -> float:
        return sum(map(cpu_us, self.pids))

    def cores_used(self, seconds: float) -> float:
        """Over the next so many seconds."""
        before = self.cpu_us()
        began = time.monotonic()
        time.sleep(seconds)
        return (self.cpu_us() - before) / 1e6 / (time.monotonic() - began)

    def rss(self) -> int:
        """Of its first process, in bytes."""
        return rss_bytes(self.pids[0])

    def is_healthy(self) -> bool:
        return self.call("CLUSTER", "HEALTH")[0] == "good"

    def keys(self) -> int:
        return sum(ask(port, "DBSIZE") for port in self.ports)

    def counted(self, statistic: str) -> int:
        """A figure of INFO stats, over all masters."""
        return sum(int(info(port, "stats")[statistic]) for port in self.ports)

    def peak_rss(self) -> int:
        """The most that any one of its processes has ever had resident, in bytes."""
        return max(map(peak_rss, self.pids))

    def settle(self) -> None:
        """Waits until the work that a run left behind is done, which would else slow whoever is measured next."""
        try:
            wait_until("quiet", self.is_quiet, QUIET_WITHIN_S)
        except TimeoutError:
            self.notes.append(f"{self.name} was still busy {QUIET_WITHIN_S} s after a run")

    def is_quiet(self) -> bool:
        return self.cores_used(QUIET_FOR_S) < QUIET_CORES and not any(map(is_saving, self.ports))

    def take_notes(self) -> list[str]:
        """Those since the last call, each once."""
        notes, self.notes = list(dict.fromkeys(self.notes)), []
        return notes


class Single(Target):
    """One server: on core 0 with the load generator on core 1, unless both share all cores."""

    def __init__(self, stack: ExitStack, kind: Kind, flags: Sequence[object] = (), *, cores: Sequence[int] = (0,), threads: int = 1,
                 port: int | None = None) -> None:
        server = stack.enter_context(Server(kind.binary, [*kind.flags(threads), *flags], port, prefix=pinned(cores)))
        super().__init__(kind.name, [server.port], [server])
        self.load_cores = EVERYWHERE if cores is EVERYWHERE else (1,)
        if kind.is_peer:
            stack.callback(self.shut_down)

    def shut_down(self) -> None:
        """A killed peer would leave the child that rewrites its append-only file running into the next measurement."""
        with suppress(subprocess.TimeoutExpired):
            self.servers[0].terminate(STOP_S)


class Nodes(Target):
    """A slotcast cluster of three nodes. With `plain` they have standalone ports; `offsets` places further ports, by directive."""

    clustered = True

    def __init__(self, stack: ExitStack, kind: Kind, flags: Sequence[str] = (), *, shards: int = MASTERS, plain: bool = False,
                 delay: Delay | None = None, offsets: Mapping[str, int] | None = None, env: Mapping[str, str] | None = None) -> None:
        self.cluster = SlotcastCluster(" ".join([*flags, "--cluster-shards", str(shards)]), binary=kind.binary, plain=plain, env=env)
        stack.callback(release, self.cluster.base)
        self.cluster.offsets.update(offsets or {})
        ports = [self.cluster.port(node) for node in (1, 2, 3)]
        if delay:
            delay.start(stack, ports)
            seeds = [f"{delay.host(node)}:{port}" for node, port in enumerate(ports, 1)]
            self.cluster.flags += " " + " ".join([*delay.flags("{node}"), "--cluster-seeds", *seeds])
        super().__init__(f"{kind.name} x 3", ports[:shards or MASTERS], stack.enter_context(self.cluster).servers)
        # Leaderships go home after the cluster has formed, and the load generator follows no redirect.
        if shards % len(self.ports) == 0:
            wait_until("the preferred nodes lead equal parts of the slots", self.is_even, FORMED_WITHIN_S)

    def is_even(self) -> bool:
        led = [self.cluster.owned_slots(view, port) for view in (1, 2, 3) for port in self.ports]
        return max(led) < 1.1 * min(led) and all(self.at(port).is_healthy() for port in self.ports)

    def standalone(self, node: int) -> Target:
        return self.at(self.cluster.standalone_port(node))

    def lose_a_node(self) -> None:
        """Kills the last one; until the others serve its slots."""
        self.cluster.kill(3)
        self.ports = self.ports[:2]
        self.servers = self.servers[:2]
        self.cluster.wait_moved_away(3)


def wait_until_whole(servers: Sequence[Server]) -> None:
    """Until all replicas of these nodes, which have metrics ports, are up to date, and the first one finds health good."""
    def is_ready(server: Server) -> bool:
        if not server.is_running():
            raise RuntimeError(f"the node at port {server.port} has ended:\n{server.output()[-2000:]}")
        with closing(HTTPConnection("127.0.0.1", server.port + METRICS_OFFSET, timeout=10)) as connection:
            connection.request("GET", "/ready")
            return connection.getresponse().status == 200

    wait_until("a whole cluster", lambda: all(map(is_ready, servers)) and servers[0].call("CLUSTER", "HEALTH")[0] == "good", WHOLE_WITHIN_S)


class Tool:
    """A running `slotcast follow`, `backup` or the like. Its peak RSS is polled: getrusage would count our pages from before the exec."""

    def __init__(self, stack: ExitStack, kind: Kind, *words: object) -> None:
        self.peak = 0
        self.began = time.monotonic()
        self.program = stack.enter_context(Process(str(words[0]), [kind.binary, *words]))

    def until(self, condition: Callable[[], bool]) -> float:
        """Returns the seconds since its start."""
        def holds() -> bool:
            result = condition()
            with suppress(KeyError, OSError):  # It has ended.
                self.peak = peak_rss(self.program.process.pid)
            return result

        self.program.wait_until("its work is done", holds, WHOLE_WITHIN_S, pause=0.02, tolerated=())
        return time.monotonic() - self.began

    def until_success(self) -> float:
        return self.until(lambda: self.program.process.poll() == 0)


class Replicated(Target):
    """Valkey or Redis with a primary and two asynchronous replicas for each shard: a cluster, unless there is only one shard."""

    def __init__(self, stack: ExitStack, kind: Kind, flags: Sequence[str] = (), *, shards: int = MASTERS,
                 delay: Delay | None = None, keeps_replicas: bool = True) -> None:
        self.clustered = shards > 1
        base = free_base_port(COPIES * shards, offsets=())
        stack.callback(release, base)
        ports = list(range(base, base + COPIES * shards))
        hosts = {port: delay.host(node) if delay else "127.0.0.1" for node, port in enumerate(ports, 1)}
        if delay:
            delay.start(stack, ports)
        flags = [*flags, *(KEEP_REPLICAS if keeps_replicas else []), *SYNC_AT_ONCE, "--cluster-enabled", "yes" if self.clustered else "no"]
        servers = [Single(stack, kind, [*flags, *(delay.flags(node) if delay else [])], cores=EVERYWHERE, port=port).servers[0]
                   for node, port in enumerate(ports, 1)]
        super().__init__(f"{kind.name} cluster" if self.clustered else f"{kind.name} + 2 replicas", ports[:shards], servers)
        self.primary_of = {replica: ports[at % shards] for at, replica in enumerate(ports[shards:])}
        if self.clustered:
            self.ping_every(FORMING_PING_MS)
            join_redis(servers, shards, hosts=hosts)
            self.ping_every(0)
        else:
            for replica in self.primary_of:
                ask(replica, "REPLICAOF", hosts[self.port], self.port)
        wait_until("the replicas follow", self.is_in_sync, FORMED_WITHIN_S)
        self.syncs = self.count_syncs()

    def peak_rss(self) -> int:
        """Of one copy of all keys, which is what a slotcast node holds: the mean of three machines with a process for each shard."""
        return sum(map(peak_rss, self.pids)) // COPIES

    def ping_every(self, ms: int) -> None:
        """0 is the default pace."""
        with suppress(ReplyError):  # Redis 7.0 lacks the directive.
            for server in self.servers:
                server.call("CONFIG", "SET", "cluster-ping-interval", ms)

    def count_syncs(self) -> int:
        return self.counted("sync_full") + self.counted("sync_partial_ok")

    def is_in_sync(self) -> bool:
        written = {port: int(info(port, "replication")["master_repl_offset"]) for port in self.ports}
        states = [(info(replica, "replication"), written[primary]) for replica, primary in self.primary_of.items()]
        return all(state["master_link_status"] == "up" and int(state["slave_repl_offset"]) >= offset for state, offset in states)

    def settle(self) -> None:
        began = time.monotonic()
        try:
            wait_until("in sync", self.is_in_sync, QUIET_WITHIN_S)
        except TimeoutError:
            self.notes.append(f"{self.name}: the replicas did not catch up")
        if time.monotonic() - began > LAG_NOTED_S:
            self.notes.append(f"{self.name}: the replicas were more than {LAG_NOTED_S} s behind after a run")
        before, self.syncs = self.syncs, self.count_syncs()
        if self.syncs != before:
            self.notes.append(f"{self.name}: a replica lost its connection and had to sync again")
        super().settle()
