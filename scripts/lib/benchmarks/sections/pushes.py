"""How soon after a write caches hear of it."""

import random
import time
from contextlib import ExitStack

from benchmarks.driver import Rows, drive, take_turns
from benchmarks.near_programs import run_program
from benchmarks.report import SPEED, Row, Sample, at_most, percentile, speed_row
from benchmarks.setup import Setup, build
from benchmarks.targets import EVERYWHERE, MIB, SHARD_PER_NODE, Nodes, Single, Target, pinned
from resp import Connection

# The number of subscribers, and how those with CLIENT TRACKING ask for pushes.
PUSH = {"push to 1": (1, "tracking"), "push to 1,000": (1000, "bcast")}
GRACE_S = 60
# Its slots are node 1's.
TAG = "{b}"
# Writes right before the one that is timed. After some, one follower gets its entries gathered.
FOLLOWERS = {"a single write": 0, "the last of 20 writes": 19}
FOLLOWERS_GOAL_MS = 3


def pushed(setup: Setup, server: Target, mode: str, subscribers: int) -> Sample:
    """Times from a write's request to each push of it, and from its acknowledgement to the first push, which may be negative."""
    command = [*pinned(EVERYWHERE[1:] or [0]), build("slotcast-near-cache", "push_latency")]
    before = server.cpu_us()
    began = time.monotonic()
    report = run_program(command, server.port, timeout=setup.seconds + GRACE_S, mode=mode, seconds=max(1, round(setup.seconds)),
                         subscribers=subscribers)
    speed = (report["writes"] / (time.monotonic() - began), (server.cpu_us() - before) / report["writes"], *report["behind_send_us"])
    return report | dict(zip(SPEED, speed, strict=True), foreign=0.0)


def push(setup: Setup) -> Rows:
    """A write's request to its push, one at a time: our stream and CLIENT TRACKING beside Redis's; then 1,000 subscribers."""
    def measure(setup: Setup, name: str, case: tuple[int, str], servers: list[Single]) -> Row:
        subscribers, mode = case
        ways = {"slotcast stream": (servers[0], "stream"), "slotcast tracking": (servers[0], mode), "redis tracking": (servers[1], mode)}
        idle = {server: server.rss() for server in servers}
        samples = take_turns(setup.rounds, ways, lambda way, _: pushed(setup, *ways[way], subscribers))
        row = speed_row(name, samples, ("p99_us / redis tracking", "<=", 1.0))
        row.notes += [f"{way}: acknowledged to pushed {' / '.join(map(str, rounds[-1]['behind_ack_us']))} µs (p50/p99/p99.9, last round)"
                      for way, rounds in samples.items()]
        row.notes += [f"{server.name}: at most {(server.peak_rss() - rss) / MIB:+.1f} MiB since before the first of them subscribed"
                      for server, rss in idle.items()]
        return row

    return drive(setup, PUSH, lambda stack, setup: [Single(stack, kind) for kind in setup.kinds[:2]], measure)


def writer_and_trackers(stack: ExitStack, setup: Setup) -> list[Connection]:
    """A connection to the timed key's leader, and one to each follower that is told of that key."""
    leader, *others = Nodes(stack, setup.ours, shards=SHARD_PER_NODE).ports
    connections = [stack.enter_context(Connection(leader))]
    # With a shard's first write its history begins, and trackers would be told to drop everything.
    connections[0].call("SET", f"{TAG}other", "value")
    time.sleep(1)
    for port in others:
        told, asking = (stack.enter_context(Connection(port)) for _ in range(2))
        asking.call("CLIENT", "TRACKING", "ON", "REDIRECT", told.call("CLIENT", "ID"), "BCAST", "PREFIX", f"{TAG}timed")
        told.call("SUBSCRIBE", "__redis__:invalidate")
        connections.append(told)
    return connections


def followers(setup: Setup) -> Rows:
    """From a write's acknowledgement until both followers have pushed it, when no write comes after it."""
    def measure(setup: Setup, name: str, before: int, connections: list[Connection]) -> Row:
        writer, *trackers = connections
        delays = []
        end = time.monotonic() + setup.rounds * setup.seconds
        while time.monotonic() < end:
            # At any point between two ticks of the nodes' timers.
            time.sleep(random.uniform(0.002, 0.004))
            for key in ["other"] * before + ["timed"]:
                writer.call("SET", TAG + key, "value")
            acknowledged = time.perf_counter()
            for told in trackers:
                told.read()
            delays.append((time.perf_counter() - acknowledged) * 1000)
        figures = {"p50_ms": percentile(delays, 50), "p99_ms": percentile(delays, 99)}
        return at_most(name, {"slotcast": figures}, f"p99 / {FOLLOWERS_GOAL_MS} ms", [figures["p99_ms"] / FOLLOWERS_GOAL_MS])

    return drive(setup, FOLLOWERS, writer_and_trackers, measure)
