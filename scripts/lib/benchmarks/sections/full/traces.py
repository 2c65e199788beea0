"""Sequences of keys that a cache is asked for: out of a file, or made up."""

import argparse
import itertools
import lzma
import random
import struct
from dataclasses import dataclass
from pathlib import Path

MOST_REQUESTS = 500_000
KEY = struct.Struct(">I")

SYNTHETIC_REQUESTS = 100_000
CATALOGUE = 10_000
POPULARITY_EXPONENT = 0.9
REPEATED_SHARE, REPEATED_AFTER = 0.25, 500
ONCE_SHARE = 0.10
FASHION_LASTS = 50


@dataclass(frozen=True)
class Trace:
    name: str
    keys: list[int]


def read_trace(file: str) -> Trace:
    """The beginning of a file in xz with one big-endian 32-bit key a request. For argparse, so that a bad one fails at once."""
    try:
        with lzma.open(file) as stream:
            data = stream.read(MOST_REQUESTS * KEY.size)
    except (OSError, EOFError, lzma.LZMAError) as error:
        raise argparse.ArgumentTypeError(f"cannot read {file} as xz: {error}") from error
    if not data or len(data) % KEY.size:
        raise argparse.ArgumentTypeError(f"{file} has {len(data)} bytes, which are not keys of {KEY.size} bytes")
    return Trace(Path(file).name.removesuffix(".xz").removesuffix(".trace"), [key for (key,) in KEY.iter_unpack(data)])


def synthetic_trace() -> Trace:
    """Like a shop's pages, and always the same: some are popular, some are looked at again soon, some only once.

    Popularity drifts, because on a fixed distribution counting uses is all that a policy would need.
    """
    drawn = random.Random(1)
    by_rank, fresh = list(range(CATALOGUE)), itertools.count(CATALOGUE)
    weights = [(rank + 1) ** -POPULARITY_EXPONENT for rank in range(CATALOGUE)]
    keys: list[int] = []
    for rank in drawn.choices(range(CATALOGUE), weights, k=SYNTHETIC_REQUESTS):
        if len(keys) % FASHION_LASTS == 0:
            by_rank[drawn.randrange(CATALOGUE)] = next(fresh)
        kind = drawn.random()
        if kind < ONCE_SHARE:
            keys.append(next(fresh))
        elif kind < ONCE_SHARE + REPEATED_SHARE and keys:
            keys.append(keys[-1 - int(drawn.expovariate(1 / REPEATED_AFTER)) % len(keys)])
        else:
            keys.append(by_rank[rank])
    return Trace("synthetic", keys)
