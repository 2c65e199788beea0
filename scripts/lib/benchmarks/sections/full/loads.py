"""The two loads on a full cache, and how each brings an empty one to the state that it has in use."""

import itertools
import time
from contextlib import ExitStack

from benchmarks.generator import EVICTING, Load, generate
from benchmarks.report import Row, Sample
from benchmarks.setup import Setup
from benchmarks.targets import Single, Target, info
from resp import ReplyError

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
POLICIES = {"lru": "allkeys-lru", "adaptive": "allkeys-adaptive"}
# A run that drew the keys of the one before would find them in the cache.
SEEDS = itertools.count(1)


def writes(mib: int) -> Load:
    """SET of random keys."""
    return {"op": "set", "value": VALUE, "keys": mib * WRITTEN_KEYS, "pipeline": 16}


def lookups(mib: int) -> Load:
    """Cache-aside, with about 90 % hits. An operation is a GET together with the SET that follows a miss."""
    return {"op": "zipf", "exponent": ZIPF_EXPONENT, "value": VALUE, "keys": mib * ZIPF_KEYS, "pipeline": 16}


def send_seeded(setup: Setup, target: Target, load: Load) -> Sample:
    return generate(setup, target, load | {"seed": next(SEEDS)}, EVICTING)


def turn_over(setup: Setup, target: Target, mib: int, load: Load) -> None:
    """Sends the load until the cache has filled and turned over once.

    A server that evicts slowly is not waited for to the end: its figures are far from the goals either way.
    """
    def store() -> int:
        return send_seeded(setup, target, load | {"seconds": 1})["misses" if load["op"] == "zipf" else "operations"]

    stored, deadline = 0, time.monotonic() + FULL_WITHIN_S
    while not all(int(info(port, "stats")["evicted_keys"]) for port in target.ports):
        if time.monotonic() > deadline:
            raise RuntimeError(f"{target.name} does not evict after {FULL_WITHIN_S} s and {stored:,} writes")
        stored += store()
    deadline = time.monotonic() + WARMING * setup.seconds
    while stored * VALUE < 2 * mib * 2**20 and time.monotonic() < deadline:
        stored += store()


def refusal(setup: Setup, case: str, policy: str) -> Row | None:
    """The row that stands for a case if the binary, an older one for instance, does not know its policy."""
    with ExitStack() as stack:
        try:
            Single(stack, setup.ours).call("CONFIG", "SET", "maxmemory-policy", policy)
        except ReplyError as error:
            return Row(case, {}, {}, notes=[f"not measured, {policy} is refused: {error}"])
    return None


def miss_rate(reports: list[Sample]) -> float:
    return float(sum(report["misses"] for report in reports) / sum(report["operations"] for report in reports))
