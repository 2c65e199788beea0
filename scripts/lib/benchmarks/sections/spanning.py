"""Transactions and commands across shards, at the standalone port of node 1. That node leads an only shard."""

import itertools
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

from benchmarks.driver import Case, Rows, Side, Sides, compare, drive, drive_apart, take_turns
from benchmarks.generator import STRICT, Generator, Load, call, fill
from benchmarks.report import Goal, Row, Sample, at_most, compared, ratio
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Target
from resp import Connection, encode
from waiting import wait_until

VALUE = "x" * 64
SETS = 10
MANY_KEYS = 10_000
# So few are written for the clients that GET, whatever --keys is.
READ_KEYS = 10_000
OK = b"+OK\r\n"
THREE_SHARDS = "3 shards"
ONE_SHARD = "1 shard"
WITHOUT = "3 shards, no set_many"


class Exchange(NamedTuple):
    """Requests, and the only replies that are right for them. Comparing bytes costs this client far less than parsing them."""

    requests: bytes
    replies: bytes


def transaction(commands: Sequence[Exchange]) -> Exchange:
    requests = [encode("MULTI"), *(command.requests for command in commands), encode("EXEC")]
    replies = [OK, b"+QUEUED\r\n" * len(commands), b"*%d\r\n" % len(commands), *(command.replies for command in commands)]
    return Exchange(b"".join(requests), b"".join(replies))


def set_key(key: str) -> Exchange:
    return Exchange(encode("SET", key, VALUE), OK)


def set_many(client: int) -> Exchange:
    """What Django's cache sends for keys with a timeout."""
    keys = [f":1:page:{client}:{number}" for number in range(MANY_KEYS)]
    mset = Exchange(encode("MSET", *(word for key in keys for word in (key, VALUE))), OK)
    return transaction([mset, *(Exchange(encode("EXPIRE", key, 300), b":1\r\n") for key in keys)])


def timed(connection: Connection, exchange: Exchange) -> float:
    """In µs."""
    began = time.perf_counter()
    connection.send(exchange.requests)
    received = 0
    while received < len(exchange.replies):
        part = connection.socket.recv(len(exchange.replies))
        if not part or not exchange.replies.startswith(part, received):
            raise RuntimeError(f"unexpected replies: {part.replace(b'+QUEUED', b'').strip()[:300]!r}")
        received += len(part)
    return (time.perf_counter() - began) * 1e6


def latencies(port: int, seconds: float, cycle: Sequence[Exchange]) -> list[float]:
    """One client sends the whole cycle, one exchange after the other, until the time is over."""
    times: list[float] = []
    end = time.monotonic() + seconds
    with Connection(port) as connection:
        while not times or time.monotonic() < end:
            times += [timed(connection, exchange) for exchange in cycle]
    return times


def keys_in_turn(nodes: Nodes, count: int) -> list[str]:
    """Keys of the first shard, the second, the third, the first again, and so on."""
    names: Iterator[str] = (f"lone:{number}" for number in itertools.count())
    leaders = itertools.islice(itertools.cycle(nodes.ports), count)
    return [next(name for name in names if nodes.port_of(name) == leader) for leader in leaders]


def renames(keys: Sequence[str]) -> list[Exchange]:
    """A value goes round the three shards."""
    return [Exchange(encode("RENAME", keys[at], keys[(at + 1) % 3]), OK) for at in range(3)]


LoneCase = tuple[Callable[[Sequence[str]], list[Exchange]], Goal | None]
LONE: dict[str, LoneCase] = {
    "lone multi": (lambda keys: [transaction(list(map(set_key, keys)))], ("p50_us / SET", "<=", 5)),
    "lone rename": (renames, None),
}
TEN_SETS = ["MULTI", ";", *["SET", "key:############", VALUE, ";"] * SETS, "EXEC"]
FIFTY = call(TEN_SETS, pipeline=1)
RATES = {
    "fifty multi": Case(FIFTY, ("throughput / {peer}", ">=", 0.25)),
    "pipelined multi": Case(call(TEN_SETS, pipeline=50) | {"connections": 1}),
}
OTHERS: dict[str, dict[str, Load]] = {
    "multi": {"multi": FIFTY},
    "plain": {"set": {"op": "set", "connections": 25}, "get": {"op": "get", "connections": 25, "keys": READ_KEYS}},
}
LARGE = {f"set_many {clients}-client {others}": (clients, loads) for others, loads in OTHERS.items() for clients in (1, 2)}
DEATHS = {"coordinator killed": False, "coordinator frozen": True}
# So many that some have holds when their node dies. They run until then.
DYING_CLIENTS = 16
DYING_S = 3600


def measure_lone(setup: Setup, name: str, case: LoneCase, nodes: Nodes) -> Row:
    """Beside SETs that go to the three shards in turn."""
    cycle_of, goal = case
    keys = keys_in_turn(nodes, SETS)
    port = nodes.standalone(1).port
    cycles = {name: cycle_of(keys), "SET": list(map(set_key, keys[:3]))}

    def run(side: str, _: int) -> Sample:
        latencies(port, 0, cycles["SET"])
        return {"p50_us": statistics.median(latencies(port, setup.seconds, cycles[side]))}

    return compared(name, take_turns(setup.rounds, cycles, run), ["p50_us"], goal)


def run_large(setup: Setup, target: Target, exchanges: Sequence[Exchange], loads: dict[str, Load]) -> Sample:
    """A client repeats each of the `exchanges`. The `loads` run until the last one is answered."""
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        generators = {name: Generator(stack, setup, target, load | {"gated": True}) for name, load in loads.items()}
        for generator in generators.values():
            generator.begin()
        clients = [pool.submit(latencies, target.port, setup.seconds, [exchange]) for exchange in exchanges]
        time.sleep(setup.seconds)
        times = [elapsed / 1000 for client in clients for elapsed in client.result()]
        reports = dict(zip(generators, pool.map(lambda generator: generator.finish(STRICT), generators.values())))
    found = {"set_many_p50_ms": statistics.median(times), "set_many_max_ms": max(times)} if times else {}
    for name, report in reports.items():
        found |= {f"{name}_per_second": report["operations"] / report["seconds"], f"{name}_max_ms": report["max_us"] / 1000}
    return found


def measure_large(setup: Setup, name: str, case: tuple[int, dict[str, Load]], sides: Sides) -> Row:
    """Beside the same on one shard, and beside the other clients alone."""
    clients, loads = case
    exchanges = list(map(set_many, range(clients)))
    runs = {side: (sides[side].target, exchanges) for side in sides}
    runs[WITHOUT] = (sides[THREE_SHARDS].target, [])
    for side in sides.values():
        fill(setup, side.target, READ_KEYS)
    samples = take_turns(setup.rounds, runs, lambda side, _: run_large(setup, *runs[side], loads))
    row = compared(name, samples, [])
    for peer in (ONE_SHARD, WITHOUT):
        row.ratios |= {f"{figure} / {peer}": ratio(samples[THREE_SHARDS], samples[peer], figure) for figure in samples[peer][0]}
    return row


def run_death(setup: Setup, victim: int, is_silent: bool) -> Sample:
    """From the death of a node that coordinates transactions and leads one of their shards, until their keys are written again."""
    with ExitStack() as stack:
        nodes = Nodes(stack, setup.ours, plain=True)
        keys = keys_in_turn(nodes, 3 * DYING_CLIENTS)
        pool = stack.enter_context(ThreadPoolExecutor(DYING_CLIENTS))
        cycles = [[transaction(list(map(set_key, keys[at : at + 3])))] for at in range(0, len(keys), 3)]
        for cycle in cycles:
            pool.submit(latencies, nodes.standalone(victim).port, DYING_S, cycle)
        stack.callback(nodes.cluster.kill, victim)
        time.sleep(setup.seconds)
        survivors = [nodes.standalone(node) for node in (1, 2, 3) if node != victim]
        began = time.monotonic()
        (nodes.cluster.pause if is_silent else nodes.cluster.kill)(victim)
        pairs = [word for key in keys for word in (key, VALUE)]
        wait_until("the keys are written", lambda: survivors[0].call("MSET", *pairs), pause=0.005)
        elapsed = time.monotonic() - began
        return {"ms": 1000 * elapsed, "holds": sum(node.counted("cross_shard_recovered_holds") for node in survivors)}


def measure_death(setup: Setup, name: str, is_silent: bool, _: ExitStack) -> Row:
    """Each node dies in turn, on a fresh cluster."""
    runs = [run_death(setup, 1 + turn % 3, is_silent) for turn in range(setup.rounds)]
    times = [run["ms"] for run in runs]
    figures = {"shortest_ms": min(times), "longest_ms": max(times), "recovered_holds": sum(run["holds"] for run in runs)}
    return at_most(name, {"slotcast": figures}, "longest / 2 s", [max(times) / 2000])


def spanning(setup: Setup) -> Rows:
    """Transactions over three shards at the standalone port, beside SET there or beside the same transactions on one shard."""
    yield from drive_apart(setup, DEATHS, measure_death)
    if not setup.wanted({**LONE, **RATES, **LARGE}):
        return
    with ExitStack() as stack:
        three = Nodes(stack, setup.ours, plain=True)
        yield from drive(setup, LONE, lambda *_: three, measure_lone)
        if setup.wanted({**RATES, **LARGE}):
            one = Nodes(stack, setup.ours, shards=1, plain=True)
            sides = {THREE_SHARDS: Side(three.standalone(1)), ONE_SHARD: Side(one.standalone(1))}
            yield from drive(setup, RATES, lambda *_: sides, compare)
            yield from drive(setup, LARGE, lambda *_: sides, measure_large)
