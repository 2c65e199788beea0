"""Replicated writes between nodes that are far from each other: a section of scripts/bench."""

import json
import os
import subprocess
from pathlib import Path

from clusters import MASTERS, SlotcastCluster
from resp import fields
from sections import Row
from servers import cpu_us

DELAYS_MS = (0, 0.2, 1, 10)
# Connections and pipeline. The least there are is one for each node: writers that are alone with their shard.
WRITERS = ((MASTERS, 1), (50, 1), (50, 16))
LATENCIES = ("p50_us", "p99_us", "p999_us")
BUS_PORT_OFFSET = 10000
GRACE_S = 30
ROOT = Path(__file__).resolve().parents[2]
DELAY = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release/examples/delay"


class Distant(SlotcastCluster):
    """Three nodes that reach each other through addresses at which everything takes some time; clients reach them at once."""

    def __init__(self, delay_ms):
        super().__init__()
        self.delay_us = round(delay_ms * 1000)
        seeds = " ".join(f"127.0.1.{node}:{self.port(node)}" for node in range(1, MASTERS + 1))
        # Nodes are told the delayed address, and clients the one where the node listens.
        self.flags = (
            f"--bind 127.0.0.1 --cluster-announce-ip 127.0.1.{{node}} --cluster-seeds {seeds}"
            " --cluster-announce-hostname 127.0.0.1 --cluster-preferred-endpoint-type hostname"
        )

    def start(self):
        bus = [(f"127.0.1.{node}", self.port(node) + BUS_PORT_OFFSET) for node in range(1, MASTERS + 1)]
        pairs = [f"{address}:{port}=127.0.0.1:{port}" for address, port in bus]
        self.network = subprocess.Popen([DELAY, str(self.delay_us), *pairs], stdin=subprocess.PIPE)
        super().start()

    def stop(self):
        super().stop()
        self.network.kill()
        self.network.wait()


def written(setup, cluster, connections, pipeline):
    """What SETs by so many connections came to."""
    words = ["--server", f"127.0.0.1:{cluster.port(1)}", "--cluster", "--op", "set", "--pipeline", pipeline, "--keys", setup.keys,
             "--connections", connections, "--seconds", setup.seconds]
    pids = [int(fields(cluster.ask(node, "INFO", "server"))["process_id"]) for node in range(1, MASTERS + 1)]
    before = sum(map(cpu_us, pids))
    done = subprocess.run([setup.load_binary, *map(str, words)], capture_output=True, text=True, timeout=setup.seconds + GRACE_S)
    if done.returncode != 0:
        raise RuntimeError(f"the load generator failed: {done.stderr.strip()}")
    report = json.loads(done.stdout)
    if report["errors"] or not report["operations"]:
        raise RuntimeError(f"{report['errors']} error replies of {report['operations']}, first: {report['first_error']}")
    spent = (sum(map(cpu_us, pids)) - before) / report["operations"]
    return {"throughput": report["operations"] / report["seconds"], "cpu_us": spent} | {name: report[name] for name in LATENCIES}


def distance(setup):
    """Replicated SET of 64 B while everything between two nodes takes so long each way: one writer a node, then many."""
    delays = [delay for delay in DELAYS_MS if setup.wanted("distance", f"{delay} ms")]
    if not delays:
        return
    build = ["cargo", "build", "--release", "--quiet", "-p", "slotcast-load", "--example", "delay"]
    subprocess.run(build, cwd=ROOT, check=True)
    for delay in delays:
        with Distant(delay) as cluster:
            figures = {f"{connections} connections, p{pipeline}": written(setup, cluster, connections, pipeline)
                       for connections, pipeline in WRITERS}
        yield Row(f"{delay} ms each way", figures, {})
