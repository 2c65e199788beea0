"""The speed of a single node."""

import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path

import certificates
from benchmarks.driver import Case, Rows, Side, Sides, compare, drive, filled, sides_of
from benchmarks.generator import call, fill, fill_by, plain
from benchmarks.report import Row, say
from benchmarks.setup import Kind, Setup
from benchmarks.targets import EVERYWHERE, Single, Target
from loopback import free_base_port

OPS = ("get", "set")
PIPELINES = (1, 16, 64)
CPU = "cpu_us / {peer}"
THROUGHPUT = "throughput / {peer}"
# By pipeline.
SINGLE_GOALS = {1: 0.85, 16: 0.30, 64: 0.25}
# By the size of a value.
SINGLE = {64: {name: Case(load, (CPU, "<=", SINGLE_GOALS[load["pipeline"]])) for name, load in plain(OPS, PIPELINES).items()},
          1024: {name: Case(load) for name, load in plain(OPS, PIPELINES, 1024).items()}}
TLS = {name: Case(load, (CPU, "<=", 1.0)) for name, load in plain(OPS, (1, 16)).items()}
APPENDONLY = {fsync: {f"{name} {fsync}": Case(load, goal) for name, load in plain(["set"], (1, 16)).items()}
              for fsync, goal in {"everysec": (THROUGHPUT, ">=", 0.9), "always": None}.items()}

VALUE = "a value of 20 bytes."
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
MEMBERS = [f"member:{n:02}" for n in range(10, 20)]
# What is there before, a request a key: 100,000 keys of ten elements, and a queue that no case empties.
FILLED = 100_000
FILL: list[list[object]] = [
    ["HSET", "hash:#####", *(word for member in MEMBERS for word in (member, VALUE))],
    ["SADD", "set:#####", *MEMBERS],
    ["ZADD", "ranking:#####", *(word for score, member in enumerate(MEMBERS) for word in (score, member))],
    ["LPUSH", "queue", *[VALUE] * 50],
]
REQUESTS = {
    "INCR": ["INCR", "counter:#####"],
    "HSET": ["HSET", "hash:#####", "member:##", VALUE],
    "SADD": ["SADD", "set:#####", "member:##"],
    "LPUSH": ["LPUSH", "queue", VALUE],
    "RPOP": ["RPOP", "queue"],
    "ZADD": ["ZADD", "ranking:#####", "###", "member:##"],
    "ZRANGE": ["ZRANGE", "ranking:#####", "0", "9"],
    "XADD": ["XADD", "stream:###", "*", "field", VALUE],
    "MSET": ["MSET", *(word for _ in range(10) for word in ("key:#####", VALUE))],
    "EVAL": ["EVAL", SCRIPT, "1", "key:#####", VALUE],
}
# A fixed number of requests leaves the same data on every server.
CALLS = {f"{name} p{pipeline}": Case(call(request, pipeline) | {"operations": operations}, (CPU, "<=", goal))
         for name, request in REQUESTS.items() for pipeline, operations, goal in ((1, 60_000, 0.95), (16, 300_000, 0.7))}


def single(setup: Setup) -> Rows:
    """GET and SET on one node: servers on core 0, load generator on core 1."""
    def refill(value: int, _stack: ExitStack, setup: Setup) -> Sides:
        say(f"filling {setup.keys:,} keys of {value} B")
        for server in servers:
            server.call("FLUSHALL")
            fill(setup, server, setup.keys, value=value)
        return sides_of(servers)

    if any(map(setup.wanted, SINGLE.values())):
        with ExitStack() as stack:
            servers = [Single(stack, kind) for kind in setup.kinds]
            for value, cases in SINGLE.items():
                yield from drive(setup, cases, partial(refill, value), compare)


def tls_flags(port: int, folder: Path) -> list[object]:
    return ["--tls-port", port, "--tls-auth-clients", "no", *certificates.flags(folder)]


def tls(setup: Setup) -> Rows:
    """GET and SET of 64 B on one node over TLS 1.3: servers on core 0, load generator on core 1."""
    def start(stack: ExitStack, setup: Setup) -> Sides:
        folder = certificates.make(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        return filled(setup, {kind.name: Side(Single(stack, kind, tls_flags(port, folder)).at(port), {"tls": folder / "ca.crt"})
                              for port, kind in enumerate(setup.kinds, free_base_port(len(setup.kinds)))})

    return drive(setup, TLS, start, compare)


def cores(setup: Setup) -> Rows:
    """One network thread on core 0 against a thread per core on all cores; the load generator may use every core."""
    def start(kind: Kind, stack: ExitStack, setup: Setup) -> Sides:
        one = Single(stack, kind)
        one.load_cores = EVERYWHERE
        many = Single(stack, kind, cores=EVERYWHERE, threads=len(EVERYWHERE))
        return filled(setup, {f"{kind.name}, {len(EVERYWHERE)} cores": Side(many), f"{kind.name}, 1 core": Side(one)})

    for kind in setup.kinds:
        cases = {name: Case(load, None if kind.is_peer else (THROUGHPUT, ">=", 1.0)) for name, load in plain(OPS, PIPELINES).items()}
        for row in drive(setup, cases, partial(start, kind), compare):
            yield replace(row, case=f"{row.case}, {kind.name}")


def beside_valkey(stack: ExitStack, setup: Setup, flags: Sequence[str] = (), requests: Sequence[list[object]] = ()) -> Sides:
    servers = [Single(stack, kind, flags) for kind in (setup.ours, setup.valkey())]
    for server, request in product(servers, requests):
        fill_by(setup, server, FILLED, request)
    return sides_of(servers)


def appendonly(setup: Setup) -> Rows:
    """SET on one node with appendonly yes: servers on core 0, load generator on core 1."""
    for fsync, cases in APPENDONLY.items():
        yield from drive(setup, cases, partial(beside_valkey, flags=["--appendonly", "yes", "--appendfsync", fsync]), compare)


def calls(setup: Setup) -> Rows:
    """CPU of other commands, a fixed number of each: servers on core 0, load generator on core 1."""
    return drive(setup, CALLS, partial(beside_valkey, requests=FILL), compare)


# Two requests by their names, and the most that the first may cost over the second.
Pair = tuple[dict[str, str], float]


def compare_pair(setup: Setup, name: str, pair: Pair, server: Target) -> Row:
    """For commands that no peer offers: the sides are two requests to the same node."""
    requests, goal = pair
    sides = {side: Side(server, call(request.split())) for side, request in requests.items()}
    return compare(setup, f"{name} p16", Case({}, (CPU, "<=", goal)), sides)
