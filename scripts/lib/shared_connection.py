"""One connection that all threads of a program share, as Lettuce has it: the section `shared` of scripts/bench."""

import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from delay import Delay, build_proxy
from measure import Spread, median_of, ratio
from resp import Connection, ReplyError, encode
from sections import Row, Setup
from targets import Nodes, Replicated, info
from valkey import beside_valkey

SETS = 50
# What follows the SET with this number.
BETWEEN: dict[str, Callable[[int], tuple[object, ...]]] = {
    "get": lambda number: ("GET", f"page:{number}"),
    "eval": lambda number: ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, f"lock:{number}"),
    "publish": lambda number: ("PUBLISH", "events", number),
    "del": lambda number: ("DEL", f"list:{number}", f"detail:{number}"),
}
MIXES = {**{name: [name] for name in BETWEEN}, "mix": list(BETWEEN)}
# By the number of shards, the nodes whose standalone ports are measured. Node 1 leads an only shard.
WAYS_IN = {3: {"3-shards": 1}, 1: {"1-shard": 1, "follower": 2}}
DELAYS_MS = (0, 1)
# Of --seconds, for one run.
RUN_PART = 0.1
FEWEST_BATCHES = 5
ENTRIES = "log entries / batch"
# By the number of shards. A batch that each command between the SETs ends takes 50 or more.
ENTRIES_GOALS = {3: 25, 1: 8}
# INFO shows a log's length a moment late.
INFO_LAG_S = 0.05


@dataclass(frozen=True)
class Port:
    """Where the connection goes. `leaders` are the ports of the nodes whose logs count; Valkey has none."""

    name: str
    port: int
    leaders: tuple[int, ...] = ()

    def entries(self) -> int:
        time.sleep(INFO_LAG_S if self.leaders else 0)
        return sum(int(info(leader, "replication")["master_repl_offset"]) for leader in self.leaders)


@dataclass(frozen=True)
class Run:
    """The median time from sending a batch to its last reply, and the mean of the log entries that one takes."""

    batch_us: float
    entries: float


def batch_of(mix: str) -> bytes:
    others = [BETWEEN[name] for name in MIXES[mix]]
    return b"".join(encode("SET", f"session:{number}", "x" * 64) + encode(*others[number % len(others)](number)) for number in range(SETS))


def exchange(connection: Connection, batch: bytes) -> float:
    """Gives the time in µs."""
    began = time.perf_counter()
    connection.send(batch)
    replies = [connection.element() for _ in range(2 * SETS)]
    elapsed = time.perf_counter() - began
    if errors := [reply for reply in replies if isinstance(reply, ReplyError)]:
        raise RuntimeError(f"{len(errors)} error replies in a batch, first: {errors[0]}")
    return elapsed * 1_000_000


def run(port: Port, batch: bytes, seconds: float) -> Run:
    with Connection(port.port) as connection:
        # The first one compiles the script and opens the ways between the nodes.
        exchange(connection, batch)
        times: list[float] = []
        before, end = port.entries(), time.monotonic() + seconds
        while len(times) < FEWEST_BATCHES or time.monotonic() < end:
            times.append(exchange(connection, batch))
    return Run(statistics.median(times), (port.entries() - before) / len(times))


def compared(setup: Setup, case: str, batch: bytes, ports: list[Port], most_entries: int) -> Row:
    """The first port over the others."""
    runs: dict[Port, list[Run]] = {port: [] for port in ports}
    for turn in range(setup.rounds):
        first = turn % len(ports)
        for port in ports[first:] + ports[:first]:
            runs[port].append(run(port, batch, setup.seconds * RUN_PART))
    ours, *peers = ports
    figures = {port.name: {name: median_of(runs[port], name) for name in ("batch_us", *(["entries"] if port.leaders else []))}
               for port in ports}
    ratios = {f"batch_us / {peer.name}": ratio(runs[ours], runs[peer], "batch_us") for peer in peers}
    return Row(case, figures, {**ratios, ENTRIES: Spread.of([each.entries for each in runs[ours]])}, (ENTRIES, "<=", most_entries))


def measured(setup: Setup, shards: int, delay_ms: int) -> Iterator[Row]:
    named = {f"{mix} {way} {delay_ms}ms": (mix, node) for way, node in WAYS_IN[shards].items() for mix in MIXES}
    cases = {case: what for case, what in named.items() if setup.wanted("shared", case)}  # type: ignore[operator]
    if not cases:
        return
    delay = Delay(setup.delay or build_proxy(), delay_ms) if delay_ms else None
    with ExitStack() as stack:
        builds = [None, *([setup.earlier] if setup.earlier else [])]
        clusters = [Nodes(stack, shards=shards, earlier=build, plain=True, delay=delay) for build in builds]
        valkey = Replicated(stack, beside_valkey(setup)[1], shards=1, delay=delay)
        for case, (mix, node) in cases.items():
            ports = [Port(nodes.name, nodes.cluster.standalone_port(node), tuple(nodes.ports)) for nodes in clusters]
            yield compared(setup, case, batch_of(mix), [*ports, Port(valkey.name, valkey.port)], ENTRIES_GOALS[shards])


def table(rows: Sequence[Row]) -> str:
    """In Markdown."""
    def cell(figures: dict[str, float]) -> str:
        return f"{figures['batch_us'] / 1000:.2f} ms" + (f"; {figures['entries']:.1f} entries" if "entries" in figures else "")

    headings = ["case", *rows[0].figures]
    lines = [headings, ["---"] * len(headings), *([row.case, *map(cell, row.figures.values())] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def shared(setup: Setup) -> Iterator[Row]:
    """100 commands sent at once on one connection to a standalone port, every other one a SET; a run takes a tenth of --seconds."""
    rows = []
    for delay_ms in DELAYS_MS:
        for shards in WAYS_IN:
            for row in measured(setup, shards, delay_ms):
                rows.append(row)
                yield row
    if rows:
        print(f"\n{table(rows)}")
