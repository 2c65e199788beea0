"""Slots that move to another master while a client writes to them."""

import binascii
import itertools
import time
from contextlib import ExitStack
from dataclasses import replace
from functools import cache

from benchmarks.driver import Rows, repeating, take_turns
from benchmarks.generator import fill
from benchmarks.report import Sample, compared, percentile
from benchmarks.setup import Setup
from benchmarks.targets import Target
from clusters import SLOTS, Cluster, RedisCluster, SlotcastCluster
from resp import Connection, ReplyError

KEYS = 1_000_000
MOVING = range(4096)
WRITTEN = [key for number in range(400) if binascii.crc_hqx(key := b"moving:%d" % number, 0) % SLOTS in MOVING]
WRITES_BEFORE_S = 0.5
REDIRECTED_FOR_S = 120


def moved(cluster: Cluster, round_number: int) -> Sample:
    """Has the slots go to node 2, and in the next round back, while a client that follows MOVED writes one key after the other."""
    source, target = (1, 2) if round_number % 2 else (2, 1)
    port = cluster.port(source)
    keys = itertools.cycle(WRITTEN)
    connect = cache(lambda port: stack.enter_context(Connection(port)))
    took_us = []

    def write() -> None:
        nonlocal port
        key = next(keys)
        begun = time.monotonic()
        while True:
            try:
                connect(port).call("SET", key, "value")
                break
            except ReplyError as error:
                if not str(error).startswith("MOVED") or time.monotonic() - begun > REDIRECTED_FOR_S:
                    raise
                port = int(str(error).rsplit(":", 1)[1])
        took_us.append((time.monotonic() - begun) * 1e6)

    with ExitStack() as stack, repeating(write):
        time.sleep(WRITES_BEFORE_S)
        begun = time.monotonic()
        cluster.move_slots(source, target, MOVING[0], MOVING[-1])
        seconds = time.monotonic() - begun
    return {"seconds": seconds, "p99_us": percentile(took_us, 99), "longest_us": max(took_us)}


def moves(setup: Setup) -> Rows:
    """4,096 slots with 250,000 keys of 64 B move to another master, beside Valkey 9.1 (two replicas a master), under writes."""
    if not setup.wants("4096 slots") or setup.valkey().name != "valkey":
        return
    with SlotcastCluster(binary=setup.ours.binary) as ours, RedisCluster(setup.valkey().binary, replicas=2) as theirs:
        clusters = {"slotcast": ours, "valkey": theirs}
        for name, cluster in clusters.items():
            fill(setup, Target(name, [cluster.port(1)], cluster.servers), KEYS, cluster=True)
        samples = take_turns(setup.rounds, clusters, lambda name, number: moved(clusters[name], number), rotates=False)
    row = compared("4096 slots", samples, ("seconds", "p99_us", "longest_us"), ("seconds / valkey", "<=", 1.0))
    yield replace(row, further_goals=(("p99_us / valkey", "<=", 1.0),))
