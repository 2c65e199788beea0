"""The checked options of a cache. Times are in seconds."""

import math
from dataclasses import dataclass

from ._codecs import Codec

FOREVER = math.inf
MIN_STALENESS = 0.1
MIN_PATIENCE = 0.25
MIN_SILENCE = 1.0
MIN_EXPIRY_LAG = 0.7
MAX_PROOF_INTERVAL = 1.0


@dataclass(frozen=True, kw_only=True)
class Options:
    ttl: float
    absent_ttl: float
    stale_for: float
    max_staleness: float
    timeout: float
    load_timeout: float
    max_entries: int
    max_bytes: int
    codec: Codec
    name: str | None
    prefixes: tuple[str, ...]

    def __post_init__(self) -> None:
        check_positive("ttl", self.ttl)
        for name in ("absent_ttl", "stale_for", "max_entries", "max_bytes"):
            check_not_negative(name, getattr(self, name))
        for name in ("timeout", "load_timeout"):
            if check_positive(name, getattr(self, name)) == FOREVER:
                raise ValueError(f"{name} must be finite")
        if not self.max_staleness >= MIN_STALENESS:
            raise ValueError(f"max_staleness must be at least {MIN_STALENESS} seconds")

    @property
    def has_room(self) -> bool:
        return bool(self.max_entries and self.max_bytes)

    @property
    def proof_interval(self) -> float:
        """How often the stream is confirmed. That also finds a silent node, so it has a limit of its own."""
        return min(self.max_staleness / 3, MAX_PROOF_INTERVAL)

    @property
    def ack_interval(self) -> float:
        """The same without CONFIRM. Such a proof gets two intervals old, and beyond `max_expiry_lag` expiries would be taken for deletes."""
        return min(self.max_staleness / 4, MAX_PROOF_INTERVAL) / 2

    @property
    def max_resume_wait(self) -> float:
        """How long a read waits for a paused stream to catch up, before it asks the cluster."""
        return self.patience / 4

    @property
    def patience(self) -> float:
        """How long a request waits for a silent node. That leaves time to try others."""
        return max(self.timeout / 5, MIN_PATIENCE)

    @property
    def max_silence(self) -> float:
        """The same for the stream, which should have moved before the entries lose their confirmation."""
        return max(min(self.patience, self.max_staleness / 2), MIN_SILENCE)

    @property
    def max_expiry_lag(self) -> float:
        """Where the server gives no reasons, a stream that lags by more may merge a delete with an expiry, or report an earlier one."""
        return max(self.max_staleness / 3, MIN_EXPIRY_LAG)

    def ttl_or(self, ttl: float | None) -> float:
        return self.ttl if ttl is None else check_positive("ttl", ttl)

    def stale_for_or(self, stale_for: float | None) -> float:
        return self.stale_for if stale_for is None else check_not_negative("stale_for", stale_for)


def check_positive(name: str, number: float) -> float:
    if not number > 0:
        raise ValueError(f"{name} must be more than 0, not {number!r}")
    return number


def check_not_negative(name: str, number: float) -> float:
    if not number >= 0:
        raise ValueError(f"{name} must be 0 or more, not {number!r}")
    return number
