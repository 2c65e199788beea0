"""Slots that move to another master while a client writes to them: a section of scripts/bench."""

import binascii
import contextlib
import os
import threading
import time

from clusters import SLOTS, RedisCluster, SlotcastCluster
from measure import Load, Spread
from resp import Connection, ReplyError
from sections import Row
from valkey import find_valkey

KEYS = 1_000_000
MOVING = range(4096)
WRITES_BEFORE_S = 0.5


class Writer(threading.Thread):
    """Writes to the moving slots, one key after the other, as a client does that follows MOVED."""

    def __init__(self, port):
        super().__init__(daemon=True)
        self.port, self.connections = port, {}
        names = (f"moving:{number}" for number in range(400))
        self.keys = [name for name in names if binascii.crc_hqx(name.encode(), 0) % SLOTS in MOVING]
        self.took_us, self.errors, self.is_over = [], [], threading.Event()

    def run(self):
        while not self.is_over.is_set():
            for key in self.keys:
                begun = time.monotonic()
                self.write(key)
                self.took_us.append((time.monotonic() - begun) * 1_000_000)

    def write(self, key):
        while not self.is_over.is_set():
            if self.port not in self.connections:
                self.connections[self.port] = Connection(self.port)
            try:
                self.connections[self.port].call("SET", key, "value")
                return
            except ReplyError as error:
                if str(error).startswith("MOVED"):
                    self.port = int(str(error).rsplit(":", 1)[1])
                else:
                    self.errors.append(str(error))

    def end(self):
        """What a write took, in µs: the slowest of a hundred, and the slowest of all."""
        self.is_over.set()
        self.join()
        if self.errors:
            raise RuntimeError(f"{len(self.errors)} writes failed, the first: {self.errors[0]}")
        took = sorted(self.took_us)
        return took[len(took) * 99 // 100], took[-1]


def moved(cluster, turn):
    """Has the slots go to node 2, every other time back to node 1."""
    source, target = (1, 2) if turn % 2 == 0 else (2, 1)
    writer = Writer(cluster.port(source))
    writer.start()
    time.sleep(WRITES_BEFORE_S)
    begun = time.monotonic()
    cluster.move_slots(source, target, MOVING[0], MOVING[-1])
    seconds = time.monotonic() - begun
    p99_us, longest_us = writer.end()
    return {"seconds": seconds, "p99_us": p99_us, "longest_us": longest_us}


def moves(setup):
    """4,096 slots with 250,000 keys of 64 B move to another master, beside Valkey 9.1 (two replicas a master), under writes."""
    if not setup.wanted("moves", "4096 slots") or not (valkey := setup.valkey or find_valkey()):
        return
    load = Load(setup.load_binary, range(os.cpu_count()))
    with contextlib.ExitStack() as stack:
        clusters = {"slotcast": stack.enter_context(SlotcastCluster()), "valkey": stack.enter_context(RedisCluster(valkey, replicas=2))}
        samples = {name: [] for name in clusters}
        for cluster in clusters.values():
            load.fill(cluster.port(1), KEYS, 64, cluster=True)
        for turn in range(setup.rounds):
            for name, cluster in clusters.items():
                samples[name].append(moved(cluster, turn))
    figures = {name: {figure: Spread.of([sample[figure] for sample in rounds]).median for figure in rounds[0]}
               for name, rounds in samples.items()}
    ours, theirs = samples.values()
    ratios = {f"{figure} / valkey": Spread.of([a[figure] / b[figure] for a, b in zip(ours, theirs)]) for figure in ours[0]}
    yield Row("4096 slots", figures, ratios, ("seconds / valkey", "<=", 1.0), further_goals=(("p99_us / valkey", "<=", 1.0),))
