"""A full cache with its application, and the end of its move."""

import itertools
import random
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from harness import Process, Redis, Server, Slotcast, SlotcastCluster, caught_up, follow, wait

MIB = 1 << 20
# With its key it takes 1,280 bytes in slotcast, a fifth more than in Redis.
PAGE = "x" * 1000
Target = Slotcast | SlotcastCluster
Requests = list[Sequence[object]]


def limits(megabytes: int, policy: str = "allkeys-lru") -> list[str]:
    return ["--maxmemory", f"{megabytes}mb", "--maxmemory-policy", policy]


def nodes(target: Target) -> list[Server]:
    return target.running() if isinstance(target, SlotcastCluster) else [target]


def highest(target: Target, name: str) -> int:
    return max(int(node.info()[name]) for node in nodes(target))


def entry(number: int, chance: random.Random) -> Requests:
    """Most of the bytes are strings just below a size class. Collections are written again, perhaps after their eviction."""
    if number % 4:
        return [("SET", f"cache:page:{number}", "x" * chance.choice([20, 1000, 1000, 4080, 16370]), "EX", 86400)]
    members = [f"{number}:{n}:".ljust(chance.choice([8, 30, 90]), "m") for n in range(chance.choice([1, 1, 2, 4, 4, 8, 12, 140]))]
    pairs = list(itertools.chain.from_iterable(enumerate(members)))
    command, words = chance.choice([("HSET", pairs), ("ZADD", pairs), ("SADD", members), ("RPUSH", members), ("XADD", ["*", *pairs])])
    key = f"cache:{command}:{chance.randint(0, number // 16)}"
    return [(command, key, *words), ("EXPIRE", key, 86400)]


class FullCache(Redis):
    """It has begun to evict, and takes up to `rate` entries a second until `stop_writes`."""

    def __init__(self, kind: str, flags: Sequence[object], rate: int = 100) -> None:
        super().__init__(kind, "--repl-backlog-size", "256kb", *flags)
        chance = random.Random(1)
        self.entries: Iterator[Requests] = (entry(number, chance) for number in itertools.count())
        while not self.evicted():
            self.write(200)
        self.is_stopped = threading.Event()
        self.writer = ThreadPoolExecutor().submit(self.keep_writing, rate)

    def evicted(self) -> int:
        return int(self.info("stats")["evicted_keys"])

    def write(self, count: int) -> None:
        self.pipeline(itertools.chain.from_iterable(itertools.islice(self.entries, count)))

    def keep_writing(self, rate: int) -> None:
        while not self.is_stopped.is_set():
            self.write(rate // 20)
            time.sleep(0.05)

    def stop_writes(self) -> None:
        """It evicts no more either, which the buffers of any reader could cause."""
        self.is_stopped.set()
        self.writer.result()
        self.call("CONFIG", "SET", "maxmemory", 0)


def verify(source: Server, target: Target, tool: Process) -> None:
    tool.wait_for("following:")
    caught_up(source, target, tool)
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    follow(source, target, "--verify").ends(0, f"no difference: {source.call('DBSIZE')} keys equal")
    assert highest(target, "evicted_keys") == 0


def finish(source: Server, target: Target, tool: Process, *flags: object) -> None:
    """Verifies and ends the move. The target then takes every write, and comes down to its `maxmemory`."""
    verify(source, target, tool)
    follow(source, target, "--finish", *flags).ends(0)
    write_until_within_limit(target)
    tool.ends(0)


def write_until_within_limit(target: Target) -> None:
    def is_within() -> bool:
        return not 0 < highest(target, "maxmemory") < highest(target, "used_memory")

    for number in range(30):
        assert target.call("SET", f"after:{number}", PAGE, "EX", 86400) == "OK"
    wait("the excess is evicted", is_within)
