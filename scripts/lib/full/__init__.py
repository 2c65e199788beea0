"""A cache at maxmemory, where a cache in use always is: a section of scripts/bench."""

from collections.abc import Iterator, Sequence

from sections import Row, Setup

from .expiry import expiry
from .failover import failover
from .misses import misses
from .near import near
from .resident import resident
from .speed import evicting, zipf
from .traces import Trace, read_trace

__all__ = ["full", "read_trace"]


def full(setup: Setup, traces: Sequence[Trace] = ()) -> Iterator[Row]:
    """A cache at maxmemory: its speed, its memory, its expiry and which keys it keeps."""
    yield from evicting(setup)
    yield from zipf(setup)
    yield from resident(setup)
    yield from expiry(setup)
    yield from misses(setup, traces)
    yield from near(setup, traces)
    yield from failover(setup)
