"""A cache in your process that a slotcast cluster keeps up to date. Start from `NearCache`, or `AsyncNearCache` for asyncio."""

from ._asyncio import AsyncNearCache
from ._codecs import BYTES, JSON, Codec
from ._errors import ClosedError, ConfigurationError, DecodeError, NearCacheError, RefusedError, UnavailableError, UncertainError
from ._options import FOREVER
from ._results import Read, Stats
from ._threads import NearCache

__all__ = [
    "BYTES",
    "FOREVER",
    "JSON",
    "AsyncNearCache",
    "ClosedError",
    "Codec",
    "ConfigurationError",
    "DecodeError",
    "NearCache",
    "NearCacheError",
    "Read",
    "RefusedError",
    "Stats",
    "UnavailableError",
    "UncertainError",
]
