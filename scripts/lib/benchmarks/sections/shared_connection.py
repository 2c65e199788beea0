"""One connection that all threads of a program share, as Lettuce has it."""

import statistics
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product

from benchmarks.driver import Rows, drive, take_turns, with_table
from benchmarks.report import Row, Sample, Spread, compared, markdown
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Replicated, Target, info
from resp import Connection, ReplyError, encode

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


def log_entries(leaders: Sequence[int]) -> int:
    time.sleep(INFO_LAG_S if leaders else 0)
    return sum(int(info(leader, "replication")["master_repl_offset"]) for leader in leaders)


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


def send_batches(batch: bytes, seconds: float, port: int, leaders: Sequence[int] = ()) -> Sample:
    """The median time from sending a batch to its last reply, and the mean of the entries that it takes in the logs of `leaders`."""
    with Connection(port) as connection:
        # The first one compiles the script and opens the ways between the nodes.
        exchange(connection, batch)
        times: list[float] = []
        before, end = log_entries(leaders), time.monotonic() + seconds
        while len(times) < FEWEST_BATCHES or time.monotonic() < end:
            times.append(exchange(connection, batch))
    return {"batch_us": statistics.median(times)} | ({"entries": (log_entries(leaders) - before) / len(times)} if leaders else {})


def start(shards: int, delay_ms: int, stack: ExitStack, setup: Setup) -> tuple[list[Nodes], Target]:
    delay = setup.delay(delay_ms) if delay_ms else None
    clusters = [Nodes(stack, kind, shards=shards, plain=True, delay=delay) for kind in setup.builds]
    return clusters, Replicated(stack, setup.valkey(), shards=1, delay=delay)


def measure(setup: Setup, name: str, case: tuple[str, int], started: tuple[list[Nodes], Target]) -> Row:
    mix, node = case
    clusters, valkey = started
    ports = {nodes.name: (nodes.standalone(node).port, nodes.ports) for nodes in clusters}
    ports[valkey.name] = (valkey.port, [])
    samples = take_turns(setup.rounds, ports, lambda side, _: send_batches(batch_of(mix), setup.seconds * RUN_PART, *ports[side]))
    row = compared(name, samples, ["batch_us"], (ENTRIES, "<=", ENTRIES_GOALS[len(clusters[0].ports)]))
    row.ratios[ENTRIES] = Spread.of([run["entries"] for run in samples[clusters[0].name]])
    return row


def measure_all(setup: Setup) -> Rows:
    for delay_ms, (shards, ways) in product(DELAYS_MS, WAYS_IN.items()):
        cases = {f"{mix} {way} {delay_ms}ms": (mix, node) for way, node in ways.items() for mix in MIXES}
        yield from drive(setup, cases, partial(start, shards, delay_ms), measure)


def table(rows: Sequence[Row]) -> str:
    def cell(figures: dict[str, float]) -> str:
        return f"{figures['batch_us'] / 1000:.2f} ms" + (f"; {figures['entries']:.1f} entries" if "entries" in figures else "")

    return markdown(["case", *rows[0].figures], ([row.case, *map(cell, row.figures.values())] for row in rows))


def shared(setup: Setup) -> Rows:
    """100 commands sent at once on one connection to a standalone port, every other one a SET; a run takes a tenth of --seconds."""
    return with_table(measure_all(setup), table)
