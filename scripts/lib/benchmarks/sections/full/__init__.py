"""A cache at maxmemory, where a cache in use always is."""

from dataclasses import replace

from benchmarks.driver import Rows
from benchmarks.setup import Setup

from .expiry import expiry
from .failover import failover
from .misses import misses
from .near import near
from .resident import resident
from .speed import speed


def full(setup: Setup) -> Rows:
    """A cache at maxmemory: its speed, its memory, its expiry and which keys it keeps."""
    for part in (speed, resident, expiry, misses, near, failover):
        yield from part(replace(setup, hyphenated=True))
