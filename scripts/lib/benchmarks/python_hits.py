"""The process's CPU time for each hit of the Python near cache, beside a plain cache. With --django, through Django's backends."""

import argparse
import functools
import json
import sys
import time
from collections.abc import Callable, Sequence

from django.core.cache.backends.locmem import LocMemCache
from slotcast_near_cache import NearCache
from slotcast_near_cache.django import SlotcastCache

PLAIN_S = 0.5
FILLED_WITHIN_S = 60
TTL_S = 3600


def nanoseconds_per_read(get: Callable[[str], object], keys: Sequence[str], seconds: float) -> float:
    end = time.monotonic() + seconds
    before = time.process_time_ns()
    reads = 0
    while time.monotonic() < end:
        for key in keys:
            get(key)
        reads += len(keys)
    return (time.process_time_ns() - before) / reads


def fill(near: NearCache, get: Callable[[str], object], keys: Sequence[str]) -> None:
    """Reads the keys until all are hits."""
    deadline = time.monotonic() + FILLED_WITHIN_S
    misses = -1
    while misses != near.stats().cluster:
        if time.monotonic() > deadline:
            sys.exit("the cache does not hold all keys")
        misses = near.stats().cluster
        for key in keys:
            get(key)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="a standalone port")
    parser.add_argument("--keys", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("--django", action="store_true")
    options = parser.parse_args()
    values = {f"product:{number}": f"the value of {number}" for number in range(options.keys)}
    keys = list(values)
    get: Callable[[str], object]
    plain_get: Callable[[str], object]
    if options.django:
        backend = SlotcastCache(options.server, {"KEY_PREFIX": "shop"})
        local = LocMemCache("plain", {"OPTIONS": {"MAX_ENTRIES": 2 * len(keys)}})
        backend.set_many(values, TTL_S)
        local.set_many(values, TTL_S)
        near = backend.near_cache
        get = backend.get
        plain_get = local.get
    else:
        near = NearCache(options.server)
        near.set_many(values, ttl=TTL_S)
        get = near.get
        plain_get = functools.lru_cache(len(keys))(values.get)
    fill(near, get, keys)
    near_ns = nanoseconds_per_read(get, keys, options.seconds)
    near.close()
    print(json.dumps({"near_ns": near_ns, "plain_ns": nanoseconds_per_read(plain_get, keys, PLAIN_S)}))


if __name__ == "__main__":
    main()
