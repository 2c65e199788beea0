"""One run: three fresh servers with their defaults, and one load of loads.mjs."""

import json
import subprocess
import threading
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from benchmarks.delay import Delay
from benchmarks.report import Sample
from benchmarks.targets import EVERYWHERE, FORMED_WITHIN_S, SYNC_AT_ONCE, ask, cpu_us, info, pinned
from launcher import Server
from loopback import OFFSETS, free_base_port
from waiting import wait_until

PACKAGE = Path(__file__).parent
NODES = (1, 2, 3)
STANDALONE_OFFSET = OFFSETS["standalone-port"]
SETTLE_S = 1
# An application that overruns its time by so much is killed: ioredis would wait for a dead server for ever.
GRACE_S = 120


@dataclass(frozen=True)
class Layout:
    shards: int
    database: int
    delay: Delay | None

    def host(self, node: int) -> str:
        return self.delay.host(node) if self.delay else "127.0.0.1"


@cache
def program() -> Path:
    if not (PACKAGE / "node_modules").exists():
        subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=PACKAGE, check=True)
    return PACKAGE / "loads.mjs"


@cache
def ports() -> dict[int, int]:
    """By node. All runs use the same ones."""
    base = free_base_port(len(NODES))
    return {node: base + node - 1 for node in NODES}


def standalone_port(node: int) -> int:
    return ports()[node] + STANDALONE_OFFSET


def launch(stack: ExitStack, binary: Path | str, port: int, flags: list[object]) -> int:
    """Returns the process id."""
    return stack.enter_context(Server(binary, flags, port, prefix=pinned(EVERYWHERE))).process.pid


def start_valkey(stack: ExitStack, binary: Path | str, layout: Layout) -> list[int]:
    primary = standalone_port(1)
    pids = []
    for node in NODES:
        role = ["--replicaof", layout.host(1), primary] if node > 1 else []
        pids.append(launch(stack, binary, standalone_port(node), ["--save", "", *SYNC_AT_ONCE, *role]))
    wait_until("the replicas follow", lambda: str(info(primary, "replication")).count("state=online") == 2, FORMED_WITHIN_S)
    return pids


def start_slotcast(stack: ExitStack, binary: Path | str, layout: Layout) -> list[int]:
    seeds = [f"{layout.host(node)}:{port}" for node, port in ports().items()]
    flags = ["--cluster-enabled", "yes", "--cluster-shards", layout.shards, "--cluster-seeds", *seeds]
    pids = [launch(stack, binary, port, [*flags, "--standalone-port", standalone_port(node), "--cluster-announce-ip", layout.host(node)])
            for node, port in ports().items()]

    def is_formed() -> bool:
        # If another node has won the first election, it would hand over during the run.
        return ask(ports()[1], "CLUSTER", "HEALTH")[0] == "good" and min(ask(ports()[1], "CLUSTER", "SLOTS"))[2][1] == ports()[1]

    wait_until("the cluster is healthy, and node 1 leads the first shard", is_formed, FORMED_WITHIN_S)
    time.sleep(SETTLE_S)
    return pids


def run_application(side: str, binary: Path | str, layout: Layout, load: str, seconds: float) -> Sample:
    """Its `cpu_us` is that of all three servers for one operation."""
    node = 2 if side == "follower" else 1
    words = ["node", program(), layout.host(node), standalone_port(node), layout.database, load, seconds]
    with ExitStack() as stack:
        if layout.delay:
            layout.delay.start(stack, list(ports().values()), [STANDALONE_OFFSET])
        pids = (start_valkey if side == "valkey" else start_slotcast)(stack, binary, layout)
        application = stack.enter_context(subprocess.Popen(list(map(str, words)), stdout=subprocess.PIPE))
        stack.callback(application.kill)
        watchdog = threading.Timer(seconds + GRACE_S, application.kill)
        stack.callback(watchdog.cancel)
        watchdog.start()
        assert application.stdout
        application.stdout.readline()
        before = sum(map(cpu_us, pids))
        line = application.stdout.readline()
        used = sum(map(cpu_us, pids)) - before
    if not line:
        raise RuntimeError(f"{side}: the application ended without a report")
    report = json.loads(line)
    if not report["done"]:
        raise RuntimeError(f"{side}: the application finished nothing. {report['firstError']}")
    return report | {"per_second": report["done"] / seconds, "cpu_us": used / report["done"]}
