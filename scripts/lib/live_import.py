"""Speed, lag and memory of `slotcast follow`: a section of scripts/bench."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial

from measure import Case, Load, Spread
from resp import Connection
from sections import Row, Setup
from servers import Server
from targets import EVERYWHERE, Nodes, ask, info, peak_rss
from valkey import beside_valkey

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


class Tool:
    """A running `slotcast follow`. Its peak RSS is polled, because getrusage would count this process's pages from before the exec."""

    def __init__(self, stack: ExitStack, setup: Setup, source: int, target: int, *flags: str) -> None:
        self.log = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 (the stack closes it)
        self.peak, self.began = 0, time.monotonic()
        words = [setup.kinds[0].binary, "follow", f"127.0.0.1:{source}", f"127.0.0.1:{target}", *flags]
        self.process = stack.enter_context(subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log))
        stack.callback(self.process.kill)

    def until(self, condition: Callable[[], bool]) -> float:
        """Gives the seconds since its start."""
        while True:
            has_ended = self.process.poll() is not None
            holds = condition()
            with suppress(KeyError, OSError):  # It has ended.
                self.peak = peak_rss(self.process.pid)
            if holds:
                return time.monotonic() - self.began
            if has_ended or time.monotonic() - self.began > LONGEST_S:
                self.log.seek(0)
                raise RuntimeError(f"slotcast follow failed: {self.log.read()[-2000:].decode(errors='replace')}")
            time.sleep(POLL_S)

    def until_success(self) -> float:
        return self.until(lambda: self.process.poll() == 0)

    def row(self, case: str, largest: int, **figures: float) -> Row:
        share = Spread.of([self.peak / (RSS_ALLOWED + largest)])
        return Row(case, {"slotcast": {**figures, "tool_mb": self.peak / MB}}, {RSS: share}, (RSS, "<=", 1.0))


def new_source(stack: ExitStack, setup: Setup, keys: int) -> int:
    source = stack.enter_context(Server(beside_valkey(setup)[1], EVERYWHERE, extra=SOURCE_FLAGS))
    if keys:
        Load(setup.load_binary, EVERYWHERE).fill(source.port, keys, VALUE_BYTES)
    return source.port


def new_node(stack: ExitStack, setup: Setup) -> int:
    return stack.enter_context(Server(setup.kinds[0], EVERYWHERE)).port


def replica_seconds(setup: Setup, source: int) -> float:
    with Server(beside_valkey(setup)[1], EVERYWHERE, extra=SOURCE_FLAGS) as replica:
        began = time.monotonic()
        replica.call("REPLICAOF", "127.0.0.1", source)
        while info(replica.port, "replication")["master_link_status"] != "up":
            if time.monotonic() - began > LONGEST_S:
                raise RuntimeError("the replica did not sync")
            time.sleep(POLL_S)
        return time.monotonic() - began


def is_alike(source: int, target: int, *request: str) -> bool:
    return ask(source, *request) == ask(target, *request)


def first_copy(setup: Setup, source: int) -> Row:
    ours, theirs, tools = [], [], []
    for turn in range(min(setup.rounds, MOST_ROUNDS)):
        if turn % 2:
            theirs.append(replica_seconds(setup, source))
        with ExitStack() as stack:
            target = new_node(stack, setup)
            tools.append(Tool(stack, setup, source, target))
            ours.append(tools[-1].until(partial(is_alike, source, target, "DBSIZE")))
        if not turn % 2:
            theirs.append(replica_seconds(setup, source))
    peer = f"{beside_valkey(setup)[1].name} replica"
    largest = max(tools, key=lambda tool: tool.peak)
    row = largest.row(f"first copy, {ask(source, 'DBSIZE'):,} keys", VALUE_BYTES, seconds=Spread.of(ours).median)
    row.figures[peer] = {"seconds": Spread.of(theirs).median}
    row.ratios[f"seconds / {peer}"] = Spread.of([own / other for own, other in zip(ours, theirs)])
    row.further_goals = ((f"seconds / {peer}", "<=", COPY_GOAL),)
    return row


def by_scan(setup: Setup, source: int, what: str, largest: int, *size: str) -> Iterator[Row]:
    """The copy is complete when both sides answer the request `size` alike."""
    with ExitStack() as stack:
        target = new_node(stack, setup)
        tool = Tool(stack, setup, source, target, "--by-scan")
        yield tool.row(f"--by-scan, {what}", largest, seconds=tool.until(partial(is_alike, source, target, *size)))
        tool = Tool(stack, setup, source, target, "--by-scan", "--verify")
        yield tool.row(f"--verify, {what}", largest, seconds=tool.until_success())


def huge_value(setup: Setup) -> Iterator[Row]:
    """A list of random bytes, which no file compresses."""
    with ExitStack() as stack:
        source, elements = new_source(stack, setup, 0), max(setup.keys * HUGE_FACTOR // ELEMENT_BYTES, 1)
        for first in range(0, elements, 1000):
            ask(source, "RPUSH", "huge", *(os.urandom(ELEMENT_BYTES) for _ in range(min(1000, elements - first))))
        largest = elements * ELEMENT_BYTES
        what = f"a list of {largest / MB:,.0f} MB"
        with ExitStack() as copying:
            target = new_node(copying, setup)
            tool = Tool(copying, setup, source, target)
            yield tool.row(f"first copy, {what}", largest, seconds=tool.until(partial(is_alike, source, target, "LLEN", "huge")))
        yield from by_scan(setup, source, what, largest, "LLEN", "huge")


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


def lag(setup: Setup) -> Row:
    with ExitStack() as stack:
        source, nodes, seconds = new_source(stack, setup, 0), Nodes(stack), setup.seconds * SECONDS_FACTOR
        tool = Tool(stack, setup, source, nodes.port)
        # The first values may come with the copy; the second show that the stream runs.
        for value in ("-1", "0"):
            for key in MARKERS:
                ask(source, "SET", key, value)
                tool.until(partial(is_alike, source, nodes.port_of(key), "GET", key))
        with ThreadPoolExecutor(len(MARKERS)) as pool:
            watches = [pool.submit(marker_lags_ms, source, nodes.port_of(key), key, seconds) for key in MARKERS]
            load = Load(setup.load_binary, EVERYWHERE, ["--rate", WRITES_PER_S])
            report = load.run(source, Case("set", VALUE_BYTES, 1), setup.keys, seconds)
            tool.until(lambda: all(watch.done() for watch in watches))
            lags = sorted(each for watch in watches for each in watch.result())
        tool.until(lambda: nodes.keys() == ask(source, "DBSIZE"))
    rate = report["operations"] / report["seconds"]
    row = tool.row(f"lag of three shards, {seconds:g} s", VALUE_BYTES, writes_per_s=rate, p50_ms=lags[len(lags) // 2],
                   p99_ms=lags[len(lags) * 99 // 100], longest_ms=lags[-1])
    row.ratios |= {LAG: Spread.of([lags[-1] / 1000]), "writes / wanted": Spread.of([rate / WRITES_PER_S])}
    row.further_goals = ((LAG, "<=", 1.0), ("writes / wanted", ">=", 0.98))
    return row


def follow(setup: Setup) -> Iterator[Row]:
    """slotcast follow from a single Valkey, all on shared cores: the first copy in up to three rounds, the other cases once."""
    cases = [case for case in ("first-copy", "by-scan", "huge", "lag") if setup.wanted("follow", case)]  # type: ignore[operator]
    if "first-copy" in cases or "by-scan" in cases:
        with ExitStack() as stack:
            keys = setup.keys * KEYS_FACTOR
            source = new_source(stack, setup, keys)
            if "first-copy" in cases:
                yield first_copy(setup, source)
            if "by-scan" in cases:
                yield from by_scan(setup, source, f"{keys:,} keys", VALUE_BYTES, "DBSIZE")
    if "huge" in cases:
        yield from huge_value(setup)
    if "lag" in cases:
        yield lag(setup)
