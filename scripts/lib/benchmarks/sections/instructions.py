"""Instructions per request, counted by Valgrind's callgrind: virtual machines seldom have the processor's counters.

One node has all three shards. Between several nodes, timing would decide how many messages and entries the requests take.
"""

import re
import subprocess
import time
from contextlib import ExitStack
from itertools import product
from typing import NamedTuple

from benchmarks.driver import Rows, drive, take_turns
from benchmarks.report import Row, Sample, compared
from benchmarks.sections.spanning import VALUE, Exchange, set_key, timed, transaction
from benchmarks.setup import Kind, Setup
from clusters import START_S, is_healthy, seed_flags
from launcher import Server
from loopback import new_port
from resp import encode

CALLGRIND = ["valgrind", "--tool=callgrind", "--quiet", "--dump-line=no", "--fair-sched=yes", "--callgrind-out-file=counts"]
# A loop that is limited to one thread does not spin. Under Valgrind a node is too slow for the default timeouts.
FLAGS = ["--cluster-shards", 3, "--io-threads", 1, "--cluster-election-timeout", 2000, "--cluster-heartbeat-interval", 500,
         "--enable-debug-command", "yes"]
KEYS = 100
# By the pipeline's length: how often a run goes through all keys.
PASSES = {1: 10, 100: 100}
DUMP_WITHIN_S = 120
GOAL = 1.02


class Case(NamedTuple):
    request: str
    port: str
    pipeline: int


def get_key(key: str) -> Exchange:
    return Exchange(encode("GET", key), f"${len(VALUE)}\r\n{VALUE}\r\n".encode())


REQUESTS = {"get": get_key, "set": set_key, "multi": lambda key: transaction([set_key(key), set_key(key)])}
CASES = {f"{request} {port}-port p{pipeline}": Case(request, port, pipeline)
         for request, port, pipeline in product(REQUESTS, ("cluster", "standalone"), PASSES)}


def take_count(server: Server) -> tuple[int, float]:
    """The instructions of all its threads since the last call, and the time now."""
    subprocess.run(["vgdb", f"--pid={server.process.pid}", "dump"], check=True, capture_output=True, timeout=DUMP_WITHIN_S)
    (dump,) = server.folder.glob("counts.*")
    (total,) = re.findall(rb"^totals: (\d+)", dump.read_bytes(), re.MULTILINE)
    dump.unlink()
    return int(total), time.monotonic()


def batches(request: str, pipeline: int) -> list[Exchange]:
    """One request for each key."""
    each = [REQUESTS[request](f"key:{number:012}") for number in range(KEYS)]
    parts = (each[first : first + pipeline] for first in range(0, KEYS, pipeline))
    return [Exchange(b"".join(one.requests for one in part), b"".join(one.replies for one in part)) for part in parts]


def count(setup: Setup, case: Case, server: Server) -> Sample:
    """The node's timers run meanwhile. What they take is counted afterwards for --seconds, and subtracted."""
    cycle = batches(case.request, case.pipeline)
    with server.connect(port=server.ports.get(case.port)) as connection:
        for batch in batches("set", KEYS) + cycle:
            timed(connection, batch)
        _, began = take_count(server)
        for batch in cycle * PASSES[case.pipeline]:
            timed(connection, batch)
        busy, ended = take_count(server)
        time.sleep(setup.seconds)
        idle, rested = take_count(server)
    timers = idle * (ended - began) / (rested - ended)
    requests = KEYS * PASSES[case.pipeline]
    return {"instructions": (busy - timers) / requests, "subtracted": timers / requests}


def start_node(stack: ExitStack, kind: Kind) -> Server:
    port = new_port()
    server = stack.enter_context(Server(kind.binary, [*seed_flags([port]), *FLAGS], port, prefix=CALLGRIND, further=["standalone"], wait=False))
    server.wait_until("it serves", lambda: is_healthy(server), START_S)
    # It would take Valgrind's pauses for a freeze.
    server.call("DEBUG", "SET-FENCE", 0)
    return server


def start(stack: ExitStack, setup: Setup) -> dict[str, Server]:
    return {kind.name: start_node(stack, kind) for kind in setup.builds}


def measure(setup: Setup, name: str, case: Case, servers: dict[str, Server]) -> Row:
    samples = take_turns(setup.rounds, servers, lambda side, _: count(setup, case, servers[side]))
    return compared(name, samples, ["instructions"], ("instructions / earlier", "<=", GOAL) if setup.options.earlier else None)


def instructions(setup: Setup) -> Rows:
    """Instructions for a request within one of a node's three shards, beside --earlier."""
    return drive(setup, CASES, start, measure)
