"""What the cache raises, and where it logs the failures that have no caller."""

import logging

import redis

logger = logging.getLogger("slotcast_near_cache")


class NearCacheError(Exception):
    """The base of this package's errors."""


class ConfigurationError(NearCacheError):
    """The address, the server or the login cannot work, however often it is tried."""


class UnavailableError(NearCacheError):
    """The cluster has not answered in time. A write had no effect, unless the error is an `UncertainError`."""


class UncertainError(UnavailableError):
    """A write was sent, and may have taken effect."""


class RefusedError(NearCacheError):
    """The cluster has answered with an error, which is the `__cause__`."""


class DecodeError(NearCacheError):
    """The codec cannot read a key's value."""


class ClosedError(NearCacheError):
    """The call came after `close`."""


def describe(error: BaseException) -> str:
    """For logs. Keys hold session ids, and may be in the text of a loader's, a codec's or a server's error: so mostly types are named."""
    name = type(error).__name__
    if isinstance(error, NearCacheError) and error.__cause__:
        return f"{name} from {describe(error.__cause__)}"
    if isinstance(error, UnavailableError | ConfigurationError | redis.ConnectionError | redis.TimeoutError):
        return f"{name}: {error}"
    return name
