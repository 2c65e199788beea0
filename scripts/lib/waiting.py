"""Waits for a condition, so that no test has to guess how long something takes."""

import time
from collections.abc import Callable

from resp import ReplyError

PATIENCE_S = 60
# What asking a server raises while it starts, or while its reply still lacks a field.
NOT_YET = (OSError, ReplyError, ValueError, KeyError)


def wait_until[T](what: str, condition: Callable[[], T], timeout: float = PATIENCE_S, *, pause: float = 0.05,
                  tolerated: tuple[type[Exception], ...] = NOT_YET) -> T:
    """Returns the condition's first true value, or raises TimeoutError. A `tolerated` exception counts as false."""
    deadline = time.monotonic() + timeout
    last = ""
    # Many conditions hold after one round of replication, so the first pauses are shorter.
    next_pause = pause / 8
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
            last = ""
        except tolerated as error:
            last = f" (last: {error})"
        time.sleep(next_pause)
        next_pause = min(2 * next_pause, pause)
    raise TimeoutError(f"waited {timeout} s for: {what}{last}")
