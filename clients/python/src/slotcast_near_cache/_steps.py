"""An operation is a generator that yields whatever would block. Threads and asyncio differ only in how they carry out these steps."""

import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")
Command = Sequence[str | bytes | int | float]

# Linux's monotonic clock stands still during a suspend, after which old entries would look fresh.
clock: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic


class Signal(Future[None]):
    """An event that threads and tasks can wait for, and that none of them can cancel."""

    def __init__(self) -> None:
        super().__init__()
        self.set_running_or_notify_cancel()

    def set(self) -> None:
        if not self.done():
            self.set_result(None)


class Send(NamedTuple):
    """Sends a pipeline once. Gives its replies, errors among them, or raises `UnavailableError`."""

    route: int
    commands: Sequence[Command]
    seconds: float


class Wait(NamedTuple):
    """Waits for so long, or until the signal is set."""

    seconds: float
    signal: Signal | None = None


# The ends of the loads whose loaders have led to the running code.
ENCLOSING_LOADS: ContextVar[tuple[Signal, ...]] = ContextVar("enclosing_loads", default=())


class Call(NamedTuple):
    """Gives the loader's result."""

    loader: Callable[[], Any]
    load_end: Signal

    @contextmanager
    def enclosing(self) -> Iterator[None]:
        outer = ENCLOSING_LOADS.get()
        ENCLOSING_LOADS.set((*outer, self.load_end))
        try:
            yield
        finally:
            # The garbage collector ends an abandoned task in another context.
            if self.load_end in ENCLOSING_LOADS.get():
                ENCLOSING_LOADS.set(outer)


Step = Send | Wait | Call
Steps = Generator[Step, Any, T]
