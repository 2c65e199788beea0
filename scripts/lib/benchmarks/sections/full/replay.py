"""Plays a trace as a cache-aside application would, against a server and against an exact LRU."""

from binascii import crc_hqx
from collections import OrderedDict, defaultdict
from contextlib import ExitStack
from dataclasses import dataclass

from benchmarks.targets import Target, ask
from clusters import SLOTS
from resp import Connection

from .traces import Trace

AT_ONCE = 32


@dataclass(frozen=True)
class Replayed:
    """`lru_misses` are those of an exact LRU with room for as many `keys` as the server ended with."""

    misses: int
    keys: int
    lru_misses: int

    @property
    def over_lru(self) -> float:
        return self.misses / self.lru_misses


def batches_of(trace: Trace) -> list[list[bytes]]:
    """No key is twice in one: the server would miss it twice, as its SET comes after the batch, and the LRU once."""
    pieces = (trace.keys[at:at + AT_ONCE] for at in range(0, len(trace.keys), AT_ONCE))
    return [[b"product:%d" % key for key in dict.fromkeys(piece)] for piece in pieces]


def lru_misses(batches: list[list[bytes]], room: int) -> int:
    cache: OrderedDict[bytes, None] = OrderedDict()
    misses = 0
    for batch in batches:
        for key in batch:
            if key in cache:
                cache.move_to_end(key)
                continue
            misses += 1
            cache[key] = None
            if len(cache) > room:
                cache.popitem(last=False)
    return misses


def ports_by_slot(target: Target) -> dict[int, int]:
    ranges = ask(target.port, "CLUSTER", "SLOTS") if target.clustered else [(0, SLOTS - 1, ("", target.port))]
    return {slot: master[1] for first, last, master, *_ in ranges for slot in range(first, last + 1)}


def look_up(connection: Connection, keys: list[bytes], value: bytes) -> int:
    """Gives how many were missing, and are stored now."""
    missing = [key for key, found in zip(keys, connection.pipeline(("GET", key) for key in keys)) if found is None]
    connection.pipeline(("SET", key, value) for key in missing)
    return len(missing)


def replay(target: Target, trace: Trace, value_bytes: int) -> Replayed:
    """`target` is empty at first."""
    batches, ports, value, misses = batches_of(trace), ports_by_slot(target), b"v" * value_bytes, 0
    with ExitStack() as stack:
        connections = {port: stack.enter_context(Connection(port, timeout=60)) for port in target.ports}
        for batch in batches:
            by_port = defaultdict(list)
            for key in batch:
                by_port[ports[crc_hqx(key, 0) % SLOTS]].append(key)
            misses += sum(look_up(connections[port], keys, value) for port, keys in by_port.items())
    held = target.keys()
    return Replayed(misses, held, lru_misses(batches, held))
