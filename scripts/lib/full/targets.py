"""The servers that the section measures, alike to it whether they are one process, a cluster, or a master with replicas."""

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from clusters import wait_until
from resp import Connection, fields
from sections import ReplicatedRedis, Setup, ThreeNodes
from servers import Kind, Server, cpu_us
from valkey import beside_valkey

EVERYWHERE = range(os.cpu_count() or 1)
QUIET_CORES = 0.1
QUIET_FOR_S = 0.3
QUIET_WITHIN_S = 60
# A master that drops a replica for lagging goes on with less to do, and would be measured as faster than it is.
KEEP_REPLICAS = ["--client-output-buffer-limit", "replica 0 0 0", "--repl-diskless-sync-delay", "0"]
LAG_NOTED_S = 0.25


def limited(mib: int, policy: str = "allkeys-lru") -> list[str]:
    """The flags of a cache."""
    return ["--maxmemory", f"{mib}mb", "--maxmemory-policy", policy]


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

    def keys(self) -> int:
        return sum(ask(port, "DBSIZE") for port in self.ports)

    def counted(self, statistic: str) -> int:
        """A figure of INFO stats, over all masters."""
        return sum(int(info(port, "stats")[statistic]) for port in self.ports)

    def peak_rss(self) -> int:
        """The most that any one of its processes has ever had resident, in bytes."""
        peaks = (fields(Path(f"/proc/{pid}/status").read_text())["VmHWM"] for pid in self.pids)
        return max(int(peak.split()[0]) for peak in peaks) * 1024

    def settle(self) -> None:
        """Waits until the work that a run left behind is done, which would else slow whoever is measured next."""
        try:
            wait_until("quiet", self.is_quiet, QUIET_WITHIN_S)
        except TimeoutError:
            self.notes.append(f"{self.name} was still busy {QUIET_WITHIN_S} s after a run")

    def is_quiet(self) -> bool:
        before = sum(map(cpu_us, self.pids))
        time.sleep(QUIET_FOR_S)
        cores = (sum(map(cpu_us, self.pids)) - before) / 1_000_000 / QUIET_FOR_S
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
    """A slotcast cluster of three nodes."""

    clustered = True

    def __init__(self, stack: ExitStack, flags: Sequence[str] = ()) -> None:
        nodes = ThreeNodes(stack, " ".join(flags))
        self.cluster = nodes.cluster
        super().__init__(nodes.name, [self.cluster.port(node) for node in (1, 2, 3)], nodes.pids)
        # Leaderships go home after the cluster has formed, and the load generator follows no redirect.
        wait_until("each node leads a third of the slots", self.is_even, 60)

    def is_even(self) -> bool:
        led = [self.cluster.owned_slots(view, port) for view in (1, 2, 3) for port in self.ports]
        return max(led) < 1.1 * min(led) and ask(self.port, "CLUSTER", "HEALTH")[0] == "good"

    def lose_a_node(self) -> None:
        """Kills the last one; until the others serve its slots."""
        self.cluster.kill(3)
        self.ports, self.pids = self.ports[:2], self.pids[:2]
        self.cluster.wait_moved_away(3)


class Replicated(Target):
    """Valkey with two asynchronous replicas."""

    def __init__(self, stack: ExitStack, setup: Setup, flags: Sequence[str]) -> None:
        servers = ReplicatedRedis(beside_valkey(setup)[1], stack, [*flags, *KEEP_REPLICAS])
        super().__init__(servers.name, [servers.port], servers.pids)
        self.replicas = [replica.port for replica in servers.replicas]
        self.syncs = self.count_syncs()

    def count_syncs(self) -> int:
        return self.counted("sync_full") + self.counted("sync_partial_ok")

    def is_in_sync(self) -> bool:
        written = int(info(self.port, "replication")["master_repl_offset"])
        states = [info(port, "replication") for port in self.replicas]
        return all(state["master_link_status"] == "up" and int(state["slave_repl_offset"]) >= written for state in states)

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
