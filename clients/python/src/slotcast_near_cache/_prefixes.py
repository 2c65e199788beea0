"""Which keys a cache subscribes to."""

from collections.abc import Iterable, Sequence

# The limits of INVALIDATIONS SUBSCRIBE.
MAX_PREFIXES = 64
MAX_PREFIX_BYTES = 1024


def heard_prefixes(configured: Sequence[str], derived: Iterable[str], allowed: Sequence[bytes]) -> tuple[bytes, ...]:
    """Configured prefixes are taken as they are. Those that an adapter has derived only narrow what the user may hear."""
    if configured:
        return tuple(prefix.encode() for prefix in configured)
    wanted = [prefix.encode()[:MAX_PREFIX_BYTES] for prefix in derived]
    common = {max(one, other) for one in wanted for other in allowed if one.startswith(other) or other.startswith(one)}
    shortest = sorted(prefix for prefix in common if not prefix.startswith(tuple(common - {prefix})))
    return tuple(shortest if 0 < len(shortest) <= MAX_PREFIXES else allowed)
