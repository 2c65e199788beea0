"""An operation is a generator that yields whatever would block. Threads and asyncio differ only in how they carry out these steps."""

import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

Command = Sequence[str | bytes | int | float]

# Linux's monotonic clock stands still during a suspend, after which old entries would look fresh.
clock: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic


class Signal:
    """An event that threads and tasks can wait for. Unlike `threading.Event` it has no lock that an interrupted caller could keep."""

    __slots__ = ("is_set", "waiters")

    def __init__(self) -> None:
        self.is_set = False
        # A waiter adds itself before it looks at `is_set`. It may be called twice, and may raise RuntimeError then.
        self.waiters: list[Callable[[], object]] = []

    def set(self) -> None:
        self.is_set = True
        for wake in self.waiters.copy():
            with suppress(RuntimeError):
                wake()

    def wait(self, seconds: float) -> bool:
        gate = threading.Lock()
        gate.acquire()
        self.waiters.append(gate.release)
        try:
            if not self.is_set:
                gate.acquire(timeout=min(max(seconds, 0), threading.TIMEOUT_MAX))
        finally:
            self.waiters.remove(gate.release)
        return self.is_set


class Send(NamedTuple):
    """Sends a pipeline once. Gives its replies, errors among them, or raises `UnavailableError`."""

    route: int
    commands: Sequence[Command]
    seconds: float
    # The commands cannot be repeated, so a connection that has not just answered must first answer a PING in so many seconds.
    ping_seconds: float | None = None


class Wait(NamedTuple):
    """Waits for so long, or until the signal is set."""

    seconds: float
    signal: Signal | None = None


# The ends of the loads whose loaders have led to the running code. Those that are set no longer count.
ENCLOSING_LOADS: ContextVar[tuple[Signal, ...]] = ContextVar("enclosing_loads", default=())


class Call(NamedTuple):
    """Gives the loader's result."""

    loader: Callable[[], Any]
    load_end: Signal

    def invoke(self) -> Any:
        ENCLOSING_LOADS.set((*(end for end in ENCLOSING_LOADS.get() if not end.is_set), self.load_end))
        return self.loader()


Step = Send | Wait | Call
type Steps[T] = Generator[Step, Any, T]
