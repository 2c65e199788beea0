"""What keys, collections and changing values take in memory, and how long freeing much of it holds others up."""

import random
import time
from contextlib import ExitStack

from benchmarks.driver import Rows, drive_apart, repeating
from benchmarks.generator import fill, fill_by
from benchmarks.report import Row, Sample, at_most, compared
from benchmarks.setup import Kind, Setup
from benchmarks.targets import MIB, Single, Target, limited
from resp import Connection, encode

MEMORY_KEYS = 2_000_000
MEMORY_GOAL = 0.75
RSS_SETTLE_S = 2.0

MEMBERS = [f"member:{n}" for n in range(10)]
SMALL_KEYS = 1_000_000
SMALL: dict[str, list[object]] = {
    "hashes": ["HSET", "hash:######", *(word for member in MEMBERS for word in (member, "a value"))],
    "sets": ["SADD", "set:######", *MEMBERS],
    "sorted sets": ["ZADD", "ranking:######", *(word for score, member in enumerate(MEMBERS) for word in (score, member))],
    "lists": ["RPUSH", "list:######", *MEMBERS],
}

MAXMEMORY_MIB = 100
CHURN_KEYS = 100_000
CHURN_SIZES = (10, 10_000)
CHURN_SECONDS = 20  # for each that a round takes
CHURN_GOAL = 1.3
BATCH = 200

LARGE_MEMBERS = 5_000_000
FREED_BY = {"DEL": "DEL large", "SET": "SET large small", "PEXPIRE": "PEXPIRE large 1", "FLUSHALL": "FLUSHALL"}
LONGEST_MS = 5.0
WATCHED_S = 2.0


def memory(setup: Setup) -> Rows:
    """RSS per key: 2 M keys of 16 B with values of 64 B, each server alone and fresh."""
    def run(kind: Kind) -> Sample:
        with ExitStack() as stack:
            server = Single(stack, kind)
            before = server.rss()
            fill(setup, server, MEMORY_KEYS)
            time.sleep(RSS_SETTLE_S)
            if (size := server.keys()) != MEMORY_KEYS:
                raise RuntimeError(f"{kind.name} holds {size} of {MEMORY_KEYS} keys")
            after = server.rss()
        return {"rss_per_key": (after - before) / MEMORY_KEYS, "rss_mib": after / MIB}

    if setup.wants(name := "RSS per key"):
        yield compared(name, {kind.name: [run(kind)] for kind in setup.kinds}, ["rss_per_key"], ("rss_per_key / redis", "<=", MEMORY_GOAL))


def collections(setup: Setup) -> Rows:
    """RSS: 1 M collections of ten small members, each server alone and fresh."""
    for name, request in setup.wanted(SMALL).items():
        rss = {}
        for kind in (setup.ours, peer := setup.valkey()):
            with ExitStack() as stack:
                server = Single(stack, kind)
                fill_by(setup, server, SMALL_KEYS, request)
                time.sleep(RSS_SETTLE_S)
                rss[kind.name] = server.rss()
        figures = {side: {"rss_per_key": size / SMALL_KEYS, "rss_mib": size / MIB} for side, size in rss.items()}
        yield at_most(name, figures, f"RSS / {peer.name}", [rss["slotcast"] / rss[peer.name]])


def churn(setup: Setup) -> Rows:
    """The largest RSS with maxmemory 100mb, while values of 10 B to 10 kB replace each other and others are evicted."""
    def measure(setup: Setup, name: str, mib: int, stack: ExitStack) -> Row:
        server = Single(stack, setup.ours, limited(mib))
        connection = stack.enter_context(Connection(server.port, timeout=60))
        drawn = random.Random(1)
        content = random.Random(2).randbytes(CHURN_SIZES[1])
        largest = 0.0
        end = time.monotonic() + CHURN_SECONDS * setup.seconds
        while time.monotonic() < end:
            sets = (("SET", f"key:{drawn.randrange(CHURN_KEYS)}", content[:drawn.randint(*CHURN_SIZES)]) for _ in range(BATCH))
            connection.send(b"".join(encode(*words) for words in sets))
            for _ in range(BATCH):
                connection.read()
            largest = max(largest, server.rss() / MIB)
        return at_most("values of random sizes", {server.name: {"rss_mib": largest, "keys": server.keys()}}, name, [largest / mib], CHURN_GOAL)

    return drive_apart(setup, {"RSS / maxmemory": MAXMEMORY_MIB}, measure)


def longest_wait_ms(server: Target, request: str) -> float:
    """That of a connection which sends PING again and again, while another one sends the request."""
    waits: list[float] = []

    def ping() -> None:
        began = time.perf_counter()
        connection.call("PING")
        waits.append((time.perf_counter() - began) * 1000)

    with Connection(server.port, timeout=60) as connection, repeating(ping):
        time.sleep(WATCHED_S / 10)
        server.call(*request.split())
        time.sleep(WATCHED_S)
    return max(waits)


def freeing(setup: Setup) -> Rows:
    """The longest wait of others while a set of 5 M members is freed."""
    def measure(setup: Setup, _name: str, request: str, stack: ExitStack) -> Row:
        server = Single(stack, setup.ours, cores=(0, 1))
        fill_by(setup, server, LARGE_MEMBERS, ["SADD", "large", "member:########"])
        waits = {"idle_ms": longest_wait_ms(server, "PING"), "freeing_ms": longest_wait_ms(server, request)}
        return at_most(request, {server.name: waits}, "longest wait / 5 ms", [waits["freeing_ms"] / LONGEST_MS])

    return drive_apart(setup, FREED_BY, measure)
