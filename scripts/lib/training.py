"""The load under which scripts/pgo counts the server's branches.

The compiler makes code that never runs here small instead of fast. So this covers each value type, pushes, TLS,
the standalone port, and a full cache that writes snapshots too.
"""

import os
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import certificates
from benchmarks.driver import repeating
from benchmarks.generator import EVICTING, Generator, call, fill, generate, plain
from benchmarks.sections import documents, filters, growth, shared_connection
from benchmarks.sections.lasting.cases import ASIDE_1K, ASIDE_32K, CACHE_MIB, SET_1K, SET_1K_P16, Workload
from benchmarks.sections.node import REQUESTS, tls_flags
from benchmarks.sections.replicated import SCRIPTS, SET
from benchmarks.setup import Kind, Setup
from benchmarks.targets import SHARD_PER_NODE, Nodes, Single, Target, ask, is_saving, limited
from launcher import terminate_all
from loopback import new_port
from resp import Connection, encode

CORES = sorted(os.sched_getaffinity(0))
KEYS = 100_000
# Elements of a large value.
ELEMENTS = 20_000
# Seconds for one load, and for one command on a large value.
LOAD_S = 1.0
COMMAND_S = 0.03
JOBS = 2_000
# The part of the benchmark's cache, and of its keys, that the lasting loads have here.
LASTING_PART = 4
LASTING_S = 4.0
# The first one fills the cache.
LASTING = [Workload("set-32k", ASIDE_32K.value, ASIDE_32K.keys, "set"), ASIDE_32K, SET_1K_P16, SET_1K, ASIDE_1K]
DOCUMENT_REQUESTS = [
    "JSON.GET product:####",
    "JSON.GET product:#### $.variants[?(@.stock>40)].colour",
    "JSON.NUMINCRBY product:#### $.stock 1",
    "JSON.ARRAPPEND product:#### $.tags 1##",
    'JSON.MERGE product:#### $ {"size":{"height":1##}}',
]


def in_training[T: Target](stack: ExitStack, target: T) -> T:
    """The target's servers are stopped gracefully when the stack closes, since each writes its counts when it exits."""
    stack.callback(terminate_all, target.servers)
    target.load_cores = CORES
    return target


def get_and_set(setup: Setup, target: Target, **flags: object) -> None:
    fill(setup, target, KEYS, **flags)
    for load in plain(("set", "get"), (1, 16)).values():
        generate(setup, target, load | flags)


def small_values(setup: Setup, target: Target) -> None:
    for request in REQUESTS.values():
        # An empty queue's reply would count as a miss.
        if request[0] != "RPOP":
            generate(setup, target, call(request, 4) | {"keys": KEYS, "seconds": LOAD_S / 4})


def large_values(server: Target) -> None:
    with Connection(server.port) as connection:
        filled = growth.Filled(server, connection, ELEMENTS)
        filled.send([[*request.split()] for request in growth.BEFORE])
        for family, cases in growth.CASES.items():
            filled.fill(family)
            for case in cases:
                filled.cost_us(filled.requests(case), COMMAND_S)


def documents_and_filters(setup: Setup, target: Target) -> None:
    documents.prepared(setup, target)
    filters.prepared(setup, target)
    # The baselines too, or the benchmark would compare trained commands with untrained ones.
    requests = [request for pair, _ in (documents.PAIRS | filters.PAIRS).values() for request in pair.values()]
    for request in requests + DOCUMENT_REQUESTS:
        generate(setup, target, call(request.split()) | {"seconds": LOAD_S / 5})


def tracked_writes(setup: Setup, target: Target) -> None:
    for mode in ("reads", "bcast", "stream"):
        with ExitStack() as stack:
            trackers = Generator(stack, setup, target, {"op": "track", "connections": 4, "keys": None, "mode": mode, "again": mode == "reads"})
            generate(setup, target, SET | {"pipeline": 4, "keys": KEYS // 10})
            if trackers.process.poll() is not None:
                raise RuntimeError(f"the clients that track by {mode} have ended")


def job_queue(producer_port: int, worker_port: int) -> None:
    requests = ["MULTI", "LPUSH jobs job", "EXEC", "PUBLISH news job"]
    with Connection(producer_port) as producer, Connection(worker_port) as worker, Connection(worker_port) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        for _ in range(JOBS):
            worker.send(encode("BRPOP", "jobs", 0))
            for request in requests:
                producer.call(*request.split())
            worker.read()
            subscriber.read()


def mixed_batches(port: int) -> None:
    for mix in shared_connection.MIXES:
        shared_connection.send_batches(shared_connection.batch_of(mix), LOAD_S / 4, port)


def single_node(stack: ExitStack, setup: Setup) -> None:
    folder = certificates.make(Path(stack.enter_context(tempfile.TemporaryDirectory())))
    secure_port = new_port()
    server = in_training(stack, Single(stack, setup.ours, tls_flags(secure_port, folder), cores=CORES))
    large_values(server)
    small_values(setup, server)
    documents_and_filters(setup, server)
    get_and_set(setup, server.at(secure_port), tls=folder / "ca.crt")
    server.call("SAVE")
    server.call("CONFIG", "SET", "appendonly", "yes")
    get_and_set(setup, server)


def one_shard(stack: ExitStack, setup: Setup) -> None:
    nodes = in_training(stack, Nodes(stack, setup.ours, shards=1, plain=True))
    get_and_set(setup, nodes.at(nodes.port))
    get_and_set(setup, nodes.standalone(2))
    for op in ("get", "set"):
        generate(setup, nodes.standalone(2), SET | {"op": op, "connections": 1})
    small_values(setup, nodes.standalone(1))
    for node in (1, 2):
        job_queue(nodes.port, nodes.standalone(node).port)
    mixed_batches(nodes.standalone(1).port)
    tracked_writes(setup, nodes.at(nodes.port))


def three_shards(stack: ExitStack, setup: Setup) -> None:
    nodes = in_training(stack, Nodes(stack, setup.ours, limited(100), shards=SHARD_PER_NODE))
    get_and_set(setup, nodes)
    # What runs once for each entry has to be counted about as often as what runs for each request.
    generate(setup, nodes, SET | {"connections": 6, "seconds": 15 * LOAD_S})
    for pipeline in (1, 16):
        generate(setup, nodes, SCRIPTS[f"EVAL many p{pipeline}"])
    for fill_ack in ("quorum", "leader"):
        nodes.tell("CONFIG", "SET", "fill-ack", fill_ack)
        for pipeline in (16, 1):
            generate(setup, nodes, SET | {"value": 1024, "pipeline": pipeline, "keys": 20 * KEYS, "seconds": 2 * LOAD_S})
    generate(setup, nodes, call(["SET", "key:############", "value", "PX", "300"], 4) | {"keys": 20 * KEYS})
    # Snapshots are read, and a log is replayed.
    nodes.cluster.restart(2)


def full_cache(stack: ExitStack, setup: Setup) -> None:
    """Each load also runs while the nodes write one snapshot after the other. Left alone, they might write none in so short a time."""
    def save() -> None:
        for port in nodes.ports:
            if not is_saving(port):
                ask(port, "BGSAVE")

    nodes = in_training(stack, Nodes(stack, setup.ours, limited(CACHE_MIB // LASTING_PART), shards=SHARD_PER_NODE, plain=True))
    mixed_batches(nodes.standalone(1).port)
    for workload in LASTING:
        load = workload.load(workload.keys // LASTING_PART) | {"seconds": LASTING_S}
        generate(setup, nodes, load, EVICTING)
        with repeating(save, LOAD_S / 4):
            generate(setup, nodes, load | {"seed": 1}, EVICTING)


def train(binary: Path, generator: Path) -> None:
    setup = Setup([Kind("slotcast", binary, is_peer=False)], generator, KEYS, LOAD_S)
    for layout in (single_node, one_shard, three_shards, full_cache):
        print(f"training: {layout.__name__.replace('_', ' ')}", file=sys.stderr)
        with ExitStack() as stack:
            layout(stack, setup)
