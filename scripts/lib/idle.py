"""What a cluster with many shards costs while nobody asks it anything: a section of scripts/bench."""

import contextlib
import os
import time

from clusters import free_base_port, wait_until
from measure import Spread
from sections import Row
from servers import Server, cpu_us

NODES = 9
SHARDS = 48
GOAL = 0.1
# Leaderships go home after the cluster has formed.
SETTLE_S = 5


def cores_used(nodes, seconds):
    spent = lambda: sum(cpu_us(node.pids[0]) for node in nodes)
    before, began = spent(), time.monotonic()
    time.sleep(seconds)
    return (spent() - before) / 1_000_000 / (time.monotonic() - began)


def idle(setup):
    """Cores that nine nodes with 48 shards take together."""
    case = f"{NODES} nodes, {SHARDS} shards"
    if not setup.wanted("idle", case):
        return
    base, cores = free_base_port(NODES), range(os.cpu_count())
    ports = range(base, base + NODES)
    flags = ["--cluster-enabled", "yes", "--cluster-shards", SHARDS, "--cluster-seeds", *(f"127.0.0.1:{port}" for port in ports)]
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(Server(setup.kinds[0], cores, len(cores), flags, port)) for port in ports]
        wait_until("the cluster is healthy", lambda: nodes[0].call("CLUSTER", "HEALTH")[0] == "good", 60)
        time.sleep(SETTLE_S)
        used = [cores_used(nodes, setup.seconds) for _ in range(setup.rounds)]
        for node in nodes:
            node.process.kill()
    figures = {"slotcast": {"percent_of_a_core": 100 * Spread.of(used).median}}
    yield Row(case, figures, {f"cores / {GOAL}": Spread.of([cores / GOAL for cores in used])}, (f"cores / {GOAL}", "<=", 1.0))
