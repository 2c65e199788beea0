"""Many nodes on one machine: what an idle one costs beside one of three, and how fast they form and fail over."""

import statistics
import time
from contextlib import ExitStack
from dataclasses import dataclass

from benchmarks.driver import Rows, drive_apart
from benchmarks.report import Row, at_most
from benchmarks.setup import Setup
from benchmarks.targets import cpu_us
from clusters import SlotcastCluster, is_healthy
from launcher import Server
from resp import ask, fields
from waiting import wait_until

FEW = 3
CASES = {"24 idle nodes": 24}
GOAL = 2.0
# Leaderships go home, and each replica writes its first snapshot.
SETTLE_S = 10
POLL_S = 0.01


@dataclass
class Idle:
    """For each round, each node's share of a core; and over all rounds, the median node's messages a second."""

    cores: list[list[float]]
    messages: float

    def means(self) -> list[float]:
        return [statistics.mean(nodes) for nodes in self.cores]

    def figures(self) -> dict[str, float]:
        return {"percent_of_a_core": 100 * statistics.median(self.means()),
                "busiest_percent": 100 * statistics.median(map(max, self.cores)), "messages_per_s": self.messages}


def messages_sent(server: Server) -> int:
    return int(fields(server.call("CLUSTER", "INFO"))["cluster_stats_messages_sent"])


def watch_idle(setup: Setup, cluster: SlotcastCluster) -> Idle:
    time.sleep(SETTLE_S)
    servers: list[Server] = cluster.servers
    sent, began = list(map(messages_sent, servers)), time.monotonic()
    cores = []
    for _ in range(setup.rounds):
        before = [cpu_us(server.process.pid) for server in servers]
        time.sleep(setup.seconds)
        cores.append([(cpu_us(server.process.pid) - used) / 1e6 / setup.seconds for server, used in zip(servers, before, strict=True)])
    counts = [messages_sent(server) - count for server, count in zip(servers, sent, strict=True)]
    return Idle(cores, statistics.median(counts) / (time.monotonic() - began))


def failover_ms(cluster: SlotcastCluster, victim: int, is_silent: bool) -> float:
    """From a leader's end until a write to its shard is answered at the standalone port of a node far from it."""
    port = cluster.standalone_port((victim + cluster.nodes // 2) % cluster.nodes + 1)
    ranges = [(first, last) for first, last, master, *_ in cluster.ask(victim, "CLUSTER", "SLOTS") if master[1] == cluster.port(victim)]
    slots = ((str(key), cluster.ask(victim, "CLUSTER", "KEYSLOT", key)) for key in range(10_000))
    key = next(key for key, slot in slots if any(first <= slot <= last for first, last in ranges))
    ask(port, "SET", key, 0)
    began = time.monotonic()
    (cluster.pause if is_silent else cluster.kill)(victim)
    wait_until("a write is answered", lambda: ask(port, "SET", key, 1), pause=POLL_S)
    elapsed = time.monotonic() - began
    (cluster.resume if is_silent else cluster.restart)(victim)
    wait_until("the leader is back", lambda: cluster.owned_slots(victim, cluster.port(victim)) and all(map(is_healthy, cluster.servers)))
    return 1000 * elapsed


def measure(setup: Setup, name: str, count: int, stack: ExitStack) -> Row:
    with SlotcastCluster(binary=setup.ours.binary, plain=True, nodes=FEW) as small:
        few = watch_idle(setup, small)
    began = time.monotonic()
    cluster = stack.enter_context(SlotcastCluster(binary=setup.ours.binary, plain=True, nodes=count))
    wait_until("the cluster is healthy", lambda: is_healthy(cluster.servers[0]))
    formed = time.monotonic() - began
    many = watch_idle(setup, cluster)
    ratios = [ours / theirs for ours, theirs in zip(many.means(), few.means(), strict=True)]
    row = at_most(name, {f"one of {count}": many.figures(), f"one of {FEW}": few.figures()}, f"cpu / one of {FEW}", ratios, GOAL)
    row.notes.append(f"formed in {formed:.1f} s")
    for fault, is_silent in (("SIGKILL", False), ("SIGSTOP", True)):
        gaps = [failover_ms(cluster, 1 + turn * count // setup.rounds, is_silent) for turn in range(setup.rounds)]
        row.notes.append(f"failover after {fault}: {min(gaps):.0f} to {max(gaps):.0f} ms")
    return row


def scale(setup: Setup) -> Rows:
    """CPU of the average node over that in a cluster of three, which runs first and alone."""
    return drive_apart(setup, CASES, measure)
