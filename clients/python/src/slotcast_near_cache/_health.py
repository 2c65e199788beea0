"""Decides whether the cluster is down, from the outcomes of requests and of the stream. It needs no thread and takes no lock."""

import math

from ._errors import describe, logger
from ._options import Options


class Health:
    def __init__(self, options: Options) -> None:
        # No node has served for `timeout`.
        self.is_down = False
        self._timeout = options.timeout
        # A background thread that watches an outage fails more often than this.
        self._max_gap = max(options.timeout, 3 * options.max_silence + 1)
        self._served = -math.inf
        self._failed = -math.inf
        self._failing_since = math.inf

    def on_success(self, now: float) -> None:
        self._served = now
        self._failing_since = math.inf
        self.is_down = False

    def on_failure(self, since: float, until: float, address: str, error: Exception) -> None:
        if since > self._failed + self._max_gap:
            self._failing_since = math.inf
        self._failing_since = min(self._failing_since, max(since, self._served))
        self._failed = until
        if until >= self._failing_since + self._timeout and not self.is_down:
            self.is_down = True
            logger.warning("no node serves the near cache; the last one tried was %s: %s", address, describe(error))

    def admits_request(self, now: float) -> bool:
        """If nobody has tried for a while, one caller is admitted to find out whether the outage is over."""
        if not self.is_down:
            return True
        if now < self._failed + self._max_gap:
            return False
        self._failed = now
        return True
