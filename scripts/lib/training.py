"""The load under which scripts/pgo counts the server's branches.

The compiler makes code that never runs here small instead of fast. So this covers each value type, pushes, TLS,
the standalone port, and a full cache that writes snapshots too.
"""

import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import calls
import certificates
import documents
import filters
import growth
import shared_connection
from clusters import SlotcastCluster
from lasting.cases import ASIDE_1K, ASIDE_32K, CACHE_MIB, SET_1K, SET_1K_P16, Workload
from lasting.generators import generate
from measure import Case, Load
from paired import Request
from replicated import Eval
from resp import Connection, encode, fields
from servers import Kind, Server, free_port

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
LASTING = [Workload("set-32k", ASIDE_32K.value, ASIDE_32K.keys, ("--op", "set")), ASIDE_32K, SET_1K_P16, SET_1K, ASIDE_1K]
PLAIN = [Case(op, 64, pipeline) for op in ("set", "get") for pipeline in (1, 16)]
DOCUMENT_REQUESTS = [
    "JSON.GET product:####",
    "JSON.GET product:#### $.variants[?(@.stock>40)].colour",
    "JSON.NUMINCRBY product:#### $.stock 1",
    "JSON.ARRAPPEND product:#### $.tags 1##",
    'JSON.MERGE product:#### $ {"size":{"height":1##}}',
]


@dataclass(frozen=True)
class Words:
    """A load by the generator's own flags."""

    flags: list[str]
    op: str = "call"
    name: str = "training"

    def words(self, keys: int, seconds: float) -> list[str | float]:
        return ["--keys", keys, "--seconds", seconds, *self.flags]


def get_and_set(load: Load, port: int, cluster: bool = False) -> None:
    load.fill(port, KEYS, 64, cluster)
    for case in PLAIN:
        load.run(port, case, KEYS, LOAD_S, cluster)


def small_values(load: Load, port: int) -> None:
    for request in calls.CALLS.values():
        # An empty queue's reply would count as a miss.
        if request[0] != "RPOP":
            load.run(port, Words(["--op", "call", "--pipeline", "4", "--", *request]), KEYS, LOAD_S / 4)


def large_values(server: Server) -> None:
    with Connection(server.port) as connection:
        filled = growth.Filled(server, connection, ELEMENTS)
        filled.send([[*request.split()] for request in growth.BEFORE])
        for family, cases in growth.CASES.items():
            filled.fill(family)
            for case in cases:
                filled.cost_us(filled.requests(case), COMMAND_S)


def documents_and_filters(load: Load, port: int) -> None:
    documents.fill(load, port)
    filters.fill(load, port)
    # The baselines too, or the benchmark would compare trained commands with untrained ones.
    requests = [request for pair in documents.PAIRS + filters.PAIRS for request in (pair.measured, pair.baseline)]
    for request in requests + [Request("training", text) for text in DOCUMENT_REQUESTS]:
        load.run(port, request, KEYS, LOAD_S / 5)


def tracked_writes(generator: Path, port: int) -> None:
    for mode in (["reads", "--again"], ["bcast"], ["stream"]):
        words = [str(generator), "--server", f"127.0.0.1:{port}", "--op", "track", "--connections", "4", "--mode", *mode]
        with subprocess.Popen(words, stdout=subprocess.DEVNULL) as trackers:
            try:
                Load(generator, CORES).run(port, Case("set", 64, 4), KEYS // 10, LOAD_S)
                if trackers.poll() is not None:
                    raise RuntimeError(f"the clients that track by {mode[0]} have ended")
            finally:
                trackers.kill()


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
        shared_connection.run(shared_connection.Port("training", port), shared_connection.batch_of(mix), LOAD_S / 4)


def lasting_load(generator: Path, cluster: SlotcastCluster, workload: Workload, saves: bool) -> None:
    """If it `saves`, the nodes write one snapshot after the other. Left alone, they might write none in so short a time."""
    flags = [*workload.flags, "--value", workload.value, "--keys", workload.keys // LASTING_PART, "--seed", int(saves)]
    with ThreadPoolExecutor() as pool:
        running = pool.submit(generate, generator, cluster.port(1), LASTING_S, *flags)
        while saves and not running.done():
            for node in range(1, cluster.nodes + 1):
                if fields(cluster.ask(node, "INFO", "persistence"))["rdb_bgsave_in_progress"] == "0":
                    cluster.ask(node, "BGSAVE")
            time.sleep(LOAD_S / 4)
    if (report := running.result())["errors"]:
        raise RuntimeError(f"{workload.name}: {report['errors']} error replies, first: {report['first_error']}")


def single_node(binary: Path, generator: Path) -> None:
    load, secure_port = Load(generator, CORES), free_port()
    with tempfile.TemporaryDirectory() as folder:
        flags = ["--tls-port", secure_port, "--tls-auth-clients", "no", *certificates.flags(certificates.make(Path(folder)))]
        with Server(Kind("slotcast", binary), CORES, extra=flags) as server:
            large_values(server)
            small_values(load, server.port)
            documents_and_filters(load, server.port)
            get_and_set(Load(generator, CORES, ["--tls", f"{folder}/ca.crt"]), secure_port)
            server.call("SAVE")
            server.call("CONFIG", "SET", "appendonly", "yes")
            get_and_set(load, server.port)


def one_shard(binary: Path, generator: Path) -> None:
    load = Load(generator, CORES)
    with SlotcastCluster("--cluster-shards 1", binary=binary, plain=True) as cluster:
        cluster.wait_all_home(1)
        get_and_set(load, cluster.port(1))
        get_and_set(load, cluster.standalone_port(2))
        for op in ("get", "set"):
            Load(generator, CORES, connections=1).run(cluster.standalone_port(2), Case(op, 64, 1), KEYS, LOAD_S)
        small_values(load, cluster.standalone_port(1))
        for node in (1, 2):
            job_queue(cluster.port(1), cluster.standalone_port(node))
        mixed_batches(cluster.standalone_port(1))
        tracked_writes(generator, cluster.port(1))


def three_shards(binary: Path, generator: Path) -> None:
    load = Load(generator, CORES)
    with SlotcastCluster("--maxmemory 100mb --maxmemory-policy allkeys-lru", binary=binary) as cluster:
        cluster.wait_all_home()
        port = cluster.port(1)
        get_and_set(load, port, cluster=True)
        # What runs once for each entry has to be counted about as often as what runs for each request.
        Load(generator, CORES, connections=6).run(port, Case("set", 64, 1), KEYS, 15 * LOAD_S, cluster=True)
        for pipeline in (1, 16):
            load.run(port, Eval("many", pipeline), KEYS, LOAD_S, cluster=True)
        for fill_ack in ("quorum", "leader"):
            for node in range(1, cluster.nodes + 1):
                cluster.ask(node, "CONFIG", "SET", "fill-ack", fill_ack)
            for pipeline in (16, 1):
                load.run(port, Case("set", 1024, pipeline), 20 * KEYS, 2 * LOAD_S, cluster=True)
        expiring = Words(["--op", "call", "--pipeline", "4", "--", "SET", "key:############", "value", "PX", "300"])
        load.run(port, expiring, 20 * KEYS, LOAD_S, cluster=True)
        # Snapshots are read, and a log is replayed.
        cluster.restart(2)


def full_cache(binary: Path, generator: Path) -> None:
    flags = f"--maxmemory {CACHE_MIB // LASTING_PART}mb --maxmemory-policy allkeys-lru"
    with SlotcastCluster(flags, binary=binary, plain=True) as cluster:
        cluster.wait_all_home()
        mixed_batches(cluster.standalone_port(1))
        for workload in LASTING:
            for saves in (False, True):
                lasting_load(generator, cluster, workload, saves)


def train(binary: Path, generator: Path) -> None:
    """Every server is stopped in order, since it writes its counts when it exits."""
    for layout in (single_node, one_shard, three_shards, full_cache):
        print(f"training: {layout.__name__.replace('_', ' ')}", file=sys.stderr)
        layout(binary, generator)
