"""The two loads on a full cache, and how each brings an empty one to the state that it has in use."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from sections import Setup
from sides import Report
from targets import Target, info

from .generator import generate

MAXMEMORY_MIB = 200
VALUE = 1024
PIPELINES = (1, 16)
# For each MiB of maxmemory. Of 2 M keys at 200mb less than a tenth fit, so nearly every SET evicts.
WRITTEN_KEYS = 10_000
# With this exponent, an LRU that holds 175,000 of 450,000 keys hits 90 % (by Che's approximation).
ZIPF_KEYS = 2_250
ZIPF_EXPONENT = 1.0
WARMING = 5  # seconds at most once it is full, for each that a round takes
FULL_WITHIN_S = 300


def turn_over(setup: Setup, target: Target, mib: int, store: Callable[[], int]) -> None:
    """Calls `store`, which gives how many values it wrote, until the cache has filled and turned over once.

    A server that evicts slowly is not waited for to the end: its figures are far from the goals either way.
    """
    stored, deadline = 0, time.monotonic() + FULL_WITHIN_S
    while not all(int(info(port, "stats")["evicted_keys"]) for port in target.ports):
        if time.monotonic() > deadline:
            raise RuntimeError(f"{target.name} does not evict after {FULL_WITHIN_S} s and {stored:,} writes")
        stored += store()
    deadline = time.monotonic() + WARMING * setup.seconds
    while stored * VALUE < 2 * mib * 2**20 and time.monotonic() < deadline:
        stored += store()


@dataclass(frozen=True)
class Writes:
    """SET of random keys, on a cache of `mib`."""

    setup: Setup
    mib: int = MAXMEMORY_MIB

    def run(self, target: Target, pipeline: int, *words: object) -> Report:
        keys = self.mib * WRITTEN_KEYS
        return generate(self.setup, target, "--op", "set", "--value", VALUE, "--keys", keys, "--pipeline", pipeline, *words)

    def warm(self, target: Target) -> None:
        turn_over(self.setup, target, self.mib, lambda: self.run(target, 16, "--seconds", 1)["operations"])


@dataclass(frozen=True)
class Lookups:
    """Cache-aside on a Zipf distribution of which a cache of `mib` hits about 90 %."""

    setup: Setup
    mib: int = MAXMEMORY_MIB

    def run(self, target: Target, pipeline: int, *words: object) -> Report:
        drawn = ["--op", "zipf", "--exponent", ZIPF_EXPONENT, "--keys", self.mib * ZIPF_KEYS]
        return generate(self.setup, target, *drawn, "--value", VALUE, "--pipeline", pipeline, *words)

    def warm(self, target: Target) -> None:
        turn_over(self.setup, target, self.mib, lambda: self.run(target, 16, "--seconds", 1)["misses"])


def miss_rate(reports: list[Report]) -> float:
    return float(sum(report["misses"] for report in reports) / sum(report["operations"] for report in reports))
