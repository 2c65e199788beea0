"""The caches of the section `shifting`, and the fresh ones that they are compared with."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import cache

from benchmarks.setup import Kind, Setup
from benchmarks.targets import EVERYWHERE, Single, Target, limited, rss_bytes
from resp import encode

from .pipeline import Pipeline
from .router import Router, hashed_part

OVER_FRESH = "RSS a minute later / a fresh node's"
FRESH_GOAL = 1.05
# One key in so many stays in use, or outlives the others.
KEPT_PART = 7
# A fresh cache has the same limit, so it may evict a few of the keys.
LEAST_COPIED = 0.99
SCAN_COUNT = 2000
# Samples of RSS in a minute.
SAMPLES = 120
# A fresh cache is watched for this part of a minute.
FRESH_PART = 6


@dataclass(frozen=True)
class Scale:
    """The section's maxmemory and its minute, which --keys and --seconds shorten."""

    mib: int
    minute_s: float

    @staticmethod
    def of(setup: Setup) -> Scale:
        return Scale(max(1, 1024 * setup.keys // 1_000_000), 20 * setup.seconds)


def single(stack: ExitStack, kind: Kind, mib: int) -> Target:
    return Single(stack, kind, [*limited(mib), *(["--activedefrag", "yes"] if kind.is_peer else [])], cores=EVERYWHERE)


def rss_of(target: Target) -> list[int]:
    return [rss_bytes(pid) for pid in target.pids]


def watch(target: Target, seconds: float, scale: Scale) -> list[tuple[float, list[int]]]:
    """Samples of the seconds since the call and each process's RSS. The last is taken when the time is up."""
    began, samples = time.monotonic(), [(0.0, rss_of(target))]
    while samples[-1][0] < seconds:
        time.sleep(scale.minute_s / SAMPLES)
        samples.append((time.monotonic() - began, rss_of(target)))
    return samples


@cache
def value(size: int) -> bytes:
    return b"v" * size


def set_request(key: bytes) -> bytes:
    """Every key of the section ends with the size of its value."""
    size = int(key.rpartition(b":")[2])
    return b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(key), key, size, value(size))


def scan(port: int) -> Iterator[bytes]:
    with Pipeline(port) as pipeline:
        cursor = b"0"
        while True:
            lines = pipeline.exchange(encode("SCAN", cursor, "COUNT", SCAN_COUNT)).split(b"\r\n")
            yield from lines[5::2]
            if (cursor := lines[2]) == b"0":
                return


def keys_of(target: Target) -> list[bytes]:
    return list(dict.fromkeys(key for port in target.ports for key in scan(port)))


def fresh_rss(start: Callable[[ExitStack], Target], keys: Sequence[bytes], scale: Scale) -> list[int]:
    """Each process's RSS in a new cache that is given these keys: the lowest once it rests, so that the filling does not count."""
    with ExitStack() as stack:
        fresh = start(stack)
        with closing(Router(fresh)) as router:
            router.execute((hashed_part(key), set_request(key)) for key in keys)
        if (copied := fresh.keys()) < LEAST_COPIED * len(keys):
            raise RuntimeError(f"a fresh {fresh.name} holds {copied} of {len(keys)} keys")
        fresh.settle()
        return [min(series) for series in zip(*(rss for _, rss in watch(fresh, scale.minute_s / FRESH_PART, scale)))]
