"""Where a cluster's CPU time goes: to which threads under load, and how much of it without any."""

import statistics
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from benchmarks.driver import Rows, drive, drive_apart
from benchmarks.generator import Load, fill, generate, plain
from benchmarks.report import Row, at_most
from benchmarks.setup import Setup
from benchmarks.targets import EVERYWHERE, Nodes, Target
from clusters import seed_flags
from launcher import Server
from loopback import free_base_port
from waiting import wait_until

THREAD_GOAL = 0.35
IDLE = {"9 nodes, 48 shards": (9, 48)}
IDLE_GOAL = 0.1
# Leaderships go home after the cluster has formed.
SETTLE_S = 5


def threads_ns(pid: int) -> dict[tuple[str, str], int]:
    """CPU time so far, by a thread's id and name."""
    used = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # a worker that has just ended
            used[task.name, (task / "comm").read_text().strip()] = int((task / "schedstat").read_text().split()[0])
    return used


def shares(before: dict[tuple[str, str], int], after: dict[tuple[str, str], int]) -> list[tuple[float, str]]:
    """Each thread's part of the CPU time between, with its name; the busiest first."""
    used = [(ns - before.get(thread, 0), thread[1]) for thread, ns in after.items()]
    return sorted(((ns / sum(ns for ns, _ in used), name) for ns, name in used), reverse=True)


def threads(setup: Setup) -> Rows:
    """The busiest thread's part of its node's CPU under pipelined SET, with 6 shards and 4 active threads."""
    def start(stack: ExitStack, setup: Setup) -> Target:
        nodes = Nodes(stack, setup.ours, ["--io-threads", "4", "--io-threads-always-active", "yes"], shards=6)
        fill(setup, nodes, setup.keys)
        return nodes

    def measure(setup: Setup, name: str, load: Load, nodes: Target) -> Row:
        rounds = []
        for _ in range(setup.rounds):
            before = {pid: threads_ns(pid) for pid in nodes.pids}
            generate(setup, nodes, load)
            rounds.append(max(shares(before[pid], threads_ns(pid)) for pid in nodes.pids))
        figures = {f"{rank}. {thread} %": 100 * share for rank, (share, thread) in enumerate(rounds[-1][:5], 1)}
        return at_most(name, {nodes.name: figures}, "busiest thread", [found[0][0] for found in rounds], THREAD_GOAL)

    return drive(setup, plain(["set"], (16, 64)), start, measure)


def idle(setup: Setup) -> Rows:
    """Cores that nine nodes with 48 shards take together."""
    def measure(setup: Setup, name: str, size: tuple[int, int], stack: ExitStack) -> Row:
        count, shards = size
        base = free_base_port(count)
        ports = list(range(base, base + count))
        flags = [*setup.ours.flags(len(EVERYWHERE)), "--cluster-shards", shards, *seed_flags(ports)]
        nodes = Target("slotcast", ports, [stack.enter_context(Server(setup.ours.binary, flags, port)) for port in ports])
        wait_until("the cluster is healthy", nodes.is_healthy)
        time.sleep(SETTLE_S)
        used = [nodes.cores_used(setup.seconds) for _ in range(setup.rounds)]
        figures = {"slotcast": {"percent_of_a_core": 100 * statistics.median(used)}}
        return at_most(name, figures, f"cores / {IDLE_GOAL}", [cores / IDLE_GOAL for cores in used])

    return drive_apart(setup, IDLE, measure)
