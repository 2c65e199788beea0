"""What the cache returns besides values."""

from dataclasses import dataclass
from typing import Any, Literal, NamedTuple


class Read(NamedTuple):
    """A value, or None, and where it came from."""

    value: Any
    source: Literal["near", "cluster", "loader", "stale"]


@dataclass(slots=True)
class Stats:
    """Counters since the cache began in this process, and its present size. The first four count reads by their source."""

    near: int = 0
    cluster: int = 0
    loader: int = 0
    stale: int = 0
    loads: int = 0
    invalidations: int = 0
    evictions: int = 0
    subscriptions: int = 0
    errors: int = 0
    entries: int = 0
    bytes: int = 0
