"""The servers that scripts/bench measures, alike to it whether they are one process, a cluster, or a master with replicas."""

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import combinations
from pathlib import Path
from typing import Any

from clusters import MASTERS, SLOTS, SlotcastCluster, free_base_port, wait_until
from delay import Delay
from resp import Connection, ReplyError, fields
from servers import Kind, Server, cpu_us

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


def limited(mib: int, policy: str = "allkeys-lru") -> list[str]:
    """The flags of a cache."""
    return ["--maxmemory", f"{mib}mb", "--maxmemory-policy", policy]


def divided(mib: int, shards: int = MASTERS) -> list[str]:
    """The flags of a Valkey Cluster that has `mib` in all, as three slotcast nodes do. Its backlog counts against the limit."""
    return ["--maxmemory", str(mib * 2**20 // shards), "--maxmemory-policy", "allkeys-lru",
            "--repl-backlog-size", str(DEFAULT_BACKLOG_MIB * 2**20 // shards)]


def peak_rss(pid: int) -> int:
    return int(fields(Path(f"/proc/{pid}/status").read_text())["VmHWM"].split()[0]) * 1024


def ask(port: int, *words: object) -> Any:
    with Connection(port, timeout=60) as connection:
        return connection.call(*words)


def info(port: int, section: str) -> dict[str, str]:
    return fields(ask(port, "INFO", section))


class Target:
    """Processes that serve one keyspace. `ports` are those of its masters; `notes` is what makes its figures doubtful."""

    clustered = False
    load_cores: Sequence[int] = EVERYWHERE

    def __init__(self, name: str, ports: list[int], pids: list[int]) -> None:
        self.name, self.ports, self.pids = name, ports, pids
        self.notes: list[str] = []

    @property
    def port(self) -> int:
        return self.ports[0]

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

    def cpu_seconds(self) -> float:
        return sum(map(cpu_us, self.pids)) / 1_000_000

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
        before = self.cpu_seconds()
        time.sleep(QUIET_FOR_S)
        cores = (self.cpu_seconds() - before) / QUIET_FOR_S
        return cores < QUIET_CORES and all(info(port, "persistence")["rdb_bgsave_in_progress"] == "0" for port in self.ports)

    def take_notes(self) -> list[str]:
        """Those since the last call, each once."""
        notes, self.notes = list(dict.fromkeys(self.notes)), []
        return notes


class Single(Target):
    """One server on core 0, with the load generator on core 1."""

    load_cores = (1,)

    def __init__(self, stack: ExitStack, kind: Kind, flags: Sequence[str] = ()) -> None:
        server = stack.enter_context(Server(kind, [0], extra=flags))
        super().__init__(server.name, [server.port], server.pids)


class Nodes(Target):
    """A slotcast cluster of three nodes: of the binary under test, or an `earlier` one. With `plain` they have standalone ports."""

    clustered = True

    def __init__(self, stack: ExitStack, flags: Sequence[str] = (), *, shards: int = MASTERS, earlier: Path | None = None,
                 plain: bool = False, delay: Delay | None = None) -> None:
        self.cluster = SlotcastCluster(" ".join([*flags, "--cluster-shards", str(shards)]), binary=earlier, plain=plain)
        ports = [self.cluster.port(node) for node in (1, 2, 3)]
        if delay:
            delay.start(stack, ports)
            seeds = [f"{delay.host(node)}:{port}" for node, port in enumerate(ports, 1)]
            self.cluster.flags += " " + " ".join(["--bind", "127.0.0.1", *delay.flags("{node}"), "--cluster-seeds", *seeds])
        stack.enter_context(self.cluster)
        pids = [int(info(port, "server")["process_id"]) for port in ports]
        super().__init__("earlier x 3" if earlier else "slotcast x 3", ports[:shards], pids)
        # Leaderships go home after the cluster has formed, and the load generator follows no redirect.
        wait_until("the preferred nodes lead equal parts of the slots", self.is_even, FORMED_WITHIN_S)

    def is_even(self) -> bool:
        led = [self.cluster.owned_slots(view, port) for view in (1, 2, 3) for port in self.ports]
        return max(led) < 1.1 * min(led) and ask(self.port, "CLUSTER", "HEALTH")[0] == "good"

    def is_saving(self, node: int) -> bool:
        return info(self.cluster.port(node), "persistence")["rdb_bgsave_in_progress"] == "1"

    def lose_a_node(self) -> None:
        """Kills the last one; until the others serve its slots."""
        self.cluster.kill(3)
        self.ports, self.pids = self.ports[:2], self.pids[:2]
        self.cluster.wait_moved_away(3)


class Replicated(Target):
    """Valkey or Redis with a primary and two asynchronous replicas for each shard: a cluster, unless there is only one shard."""

    def __init__(self, stack: ExitStack, kind: Kind, flags: Sequence[str] = (), *, shards: int = MASTERS,
                 delay: Delay | None = None, keeps_replicas: bool = True) -> None:
        self.clustered = shards > 1
        base = free_base_port(COPIES * shards)
        ports = list(range(base, base + COPIES * shards))
        hosts = {port: delay.host(node) if delay else "127.0.0.1" for node, port in enumerate(ports, 1)}
        if delay:
            delay.start(stack, ports)
        flags = [*flags, *(KEEP_REPLICAS if keeps_replicas else []), *SYNC_AT_ONCE, "--cluster-enabled", "yes" if self.clustered else "no"]
        pids = []
        for node, port in enumerate(ports, 1):
            pids += stack.enter_context(Server(kind, EVERYWHERE, extra=[*flags, *(delay.flags(node) if delay else [])], port=port)).pids
        super().__init__(f"{kind.name} cluster" if self.clustered else f"{kind.name} + 2 replicas", ports[:shards], pids)
        self.primary_of = {replica: ports[at % shards] for at, replica in enumerate(ports[shards:])}
        if self.clustered:
            self.form_cluster(hosts)
        else:
            for replica in self.primary_of:
                ask(replica, "REPLICAOF", hosts[self.port], self.port)
        wait_until("the replicas follow", self.is_in_sync, FORMED_WITHIN_S)
        self.syncs = self.count_syncs()

    def form_cluster(self, hosts: dict[int, str]) -> None:
        for at, port in enumerate(self.ports):
            ask(port, "CLUSTER", "ADDSLOTSRANGE", SLOTS * at // len(self.ports), SLOTS * (at + 1) // len(self.ports) - 1)
        # Gossip would take up to ten seconds. So every pair meets, and for now the primaries ping each second: half their timeout.
        timeout = ask(self.port, "CONFIG", "GET", "cluster-node-timeout")
        self.tell("CONFIG", "SET", "cluster-node-timeout", 2000)
        for port, other in combinations(hosts, 2):
            ask(port, "CLUSTER", "MEET", hosts[other], other)
        wait_until("all nodes know the primaries", lambda: all(fields(ask(port, "CLUSTER", "INFO"))["cluster_state"] == "ok"
                                                               for port in hosts), FORMED_WITHIN_S)
        self.tell("CONFIG", "SET", *timeout)
        for replica, primary in self.primary_of.items():
            ask(replica, "CLUSTER", "REPLICATE", ask(primary, "CLUSTER", "MYID"))

    def peak_rss(self) -> int:
        """Of one copy of all keys, which is what a slotcast node holds: the mean of three machines with a process for each shard."""
        return sum(map(peak_rss, self.pids)) // COPIES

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
