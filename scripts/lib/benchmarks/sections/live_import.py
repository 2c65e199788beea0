"""Speed, lag and memory of `slotcast follow`."""

import os
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import product

from benchmarks.driver import Rows, drive, drive_apart, take_turns
from benchmarks.generator import fill, generate
from benchmarks.report import Row, Sample, Spread, at_most, medians, percentile, ratio
from benchmarks.setup import Setup
from benchmarks.targets import EVERYWHERE, Nodes, Single, Target, Tool
from resp import Connection

MB = 1_000_000
# Multiples of --keys, of --seconds, and bytes for each of --keys.
KEYS_FACTOR = 5
SECONDS_FACTOR = 10
HUGE_FACTOR = 400
VALUE_BYTES = 64
ELEMENT_BYTES = 1000
MOST_ROUNDS = 3
WRITES_PER_S = 20_000
# One for each of three shards.
MARKERS = ("{b}marker", "{c}marker", "{a}marker")
MARKER_EVERY_S = 0.02
MARKER_POLL_S = 0.002
POLL_S = 0.02
LONGEST_S = 900
SOURCE_FLAGS = ["--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb"]
COPY_GOAL = 2.0
LAG = "longest lag / 1 s"
RSS_ALLOWED = 200 * MB
RSS = "peak RSS / (200 MB + largest value)"


def start_tool(stack: ExitStack, setup: Setup, source: Target, target: Target, *flags: str) -> Tool:
    return Tool(stack, setup.ours, "follow", f"127.0.0.1:{source.port}", f"127.0.0.1:{target.port}", *flags)


def row_of(case: str, largest: int, peak: int, **figures: float) -> Row:
    return at_most(case, {"slotcast": {**figures, "tool_mb": peak / MB}}, RSS, [peak / (RSS_ALLOWED + largest)])


def new_source(stack: ExitStack, setup: Setup, keys: int = 0) -> Target:
    source = Single(stack, setup.valkey(), SOURCE_FLAGS, cores=EVERYWHERE)
    if keys:
        fill(setup, source, keys, value=VALUE_BYTES)
    return source


def is_alike(source: Target, target: Target, *request: str) -> bool:
    return source.call(*request) == target.call(*request)


def copy_by_replica(setup: Setup, source: Target) -> Sample:
    with ExitStack() as stack:
        (replica,) = new_source(stack, setup).servers
        began = time.monotonic()
        replica.call("REPLICAOF", "127.0.0.1", source.port)
        replica.wait_until("it is in sync", replica.is_in_sync, LONGEST_S, pause=POLL_S)
        return {"seconds": time.monotonic() - began}


def copy_by_tool(setup: Setup, source: Target, size: Sequence[str] = ("DBSIZE",)) -> Sample:
    """The copy is complete when both sides answer the request `size` alike."""
    with ExitStack() as stack:
        target = Single(stack, setup.ours, cores=EVERYWHERE)
        tool = start_tool(stack, setup, source, target)
        return {"seconds": tool.until(partial(is_alike, source, target, *size)), "peak": tool.peak}


def first_copy(setup: Setup, source: Target, what: str) -> Rows:
    ours, theirs = take_turns(min(setup.rounds, MOST_ROUNDS), (copy_by_tool, copy_by_replica), lambda copy, _: copy(setup, source)).values()
    peer = f"{source.name} replica"
    row = row_of(f"first copy, {what}", VALUE_BYTES, max(run["peak"] for run in ours), **medians(ours, ["seconds"]))
    row.figures[peer] = medians(theirs, ["seconds"])
    row.ratios[f"seconds / {peer}"] = ratio(ours, theirs, "seconds")
    yield replace(row, further_goals=((f"seconds / {peer}", "<=", COPY_GOAL),))


def by_scan(setup: Setup, source: Target, what: str, largest: int = VALUE_BYTES, size: Sequence[str] = ("DBSIZE",)) -> Rows:
    with ExitStack() as stack:
        target = Single(stack, setup.ours, cores=EVERYWHERE)
        tool = start_tool(stack, setup, source, target, "--by-scan")
        yield row_of(f"--by-scan, {what}", largest, seconds=tool.until(partial(is_alike, source, target, *size)), peak=tool.peak)
        tool = start_tool(stack, setup, source, target, "--by-scan", "--verify")
        yield row_of(f"--verify, {what}", largest, seconds=tool.until_success(), peak=tool.peak)


def huge_value(setup: Setup, key: str, elements: int, source: Target) -> Rows:
    """A list of random bytes, which no file compresses."""
    for first in range(0, elements, 1000):
        source.call("RPUSH", key, *(os.urandom(ELEMENT_BYTES) for _ in range(min(1000, elements - first))))
    largest = elements * ELEMENT_BYTES
    what = f"a list of {largest / MB:,.0f} MB"
    yield row_of(f"first copy, {what}", largest, **copy_by_tool(setup, source, ("LLEN", key)))
    yield from by_scan(setup, source, what, largest, ("LLEN", key))


def marker_lags_ms(source: int, target: int, key: str, seconds: float) -> list[float]:
    """From sending a marker to the source until the target shows it or a later one. Markers go on while the import stalls."""
    sent: list[float] = []
    lags: list[float] = []
    with Connection(source) as writer, Connection(target) as reader:
        began = time.monotonic()
        while (now := time.monotonic()) < began + seconds or len(lags) < len(sent):
            if now > began + seconds + 60:
                raise RuntimeError("the target is more than a minute behind")
            if began + len(sent) * MARKER_EVERY_S <= now < began + seconds:
                sent.append(now)
                writer.call("SET", key, len(sent))
            arrived = int(reader.call("GET", key))
            lags += [(time.monotonic() - at) * 1000 for at in sent[len(lags):arrived]]
            time.sleep(MARKER_POLL_S)
    return lags


def lag(setup: Setup, _name: str, seconds: float, stack: ExitStack) -> Row:
    source = new_source(stack, setup)
    nodes = Nodes(stack, setup.ours)
    tool = start_tool(stack, setup, source, nodes)
    # The first values may come with the copy; the second show that the stream runs.
    for value, key in product(("-1", "0"), MARKERS):
        source.call("SET", key, value)
        tool.until(partial(is_alike, source, nodes.at(nodes.port_of(key)), "GET", key))
    with ThreadPoolExecutor(len(MARKERS)) as pool:
        watches = [pool.submit(marker_lags_ms, source.port, nodes.port_of(key), key, seconds) for key in MARKERS]
        report = generate(setup, source, {"op": "set", "value": VALUE_BYTES, "rate": WRITES_PER_S, "seconds": seconds})
        tool.until(lambda: all(watch.done() for watch in watches))
        lags = sorted(each for watch in watches for each in watch.result())
    tool.until(lambda: nodes.keys() == source.keys())
    rate = report["operations"] / report["seconds"]
    row = row_of(f"lag of three shards, {seconds:g} s", VALUE_BYTES, tool.peak, writes_per_s=rate, p50_ms=percentile(lags, 50),
                 p99_ms=percentile(lags, 99), longest_ms=lags[-1])
    row.ratios |= {LAG: Spread.of([lags[-1] / 1000]), "writes / wanted": Spread.of([rate / WRITES_PER_S])}
    row.further_goals = ((LAG, "<=", 1.0), ("writes / wanted", ">=", 0.98))
    return row


def follow(setup: Setup) -> Rows:
    """slotcast follow from a single Valkey, all on shared cores: the first copy in up to three rounds, the other cases once."""
    keys = setup.keys * KEYS_FACTOR
    yield from drive(setup, {"first-copy": first_copy, "by-scan": by_scan}, partial(new_source, keys=keys),
                     lambda setup, _, measure, source: measure(setup, source, f"{keys:,} keys"))
    yield from drive(setup, {"huge": max(setup.keys * HUGE_FACTOR // ELEMENT_BYTES, 1)}, new_source, huge_value)
    yield from drive_apart(setup, {"lag": setup.seconds * SECONDS_FACTOR}, lag)
