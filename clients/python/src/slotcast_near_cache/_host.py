"""Background threads in a host that may not run them, and in which a signal may interrupt whoever starts one."""

import math
import sys
import threading
from collections.abc import Callable

from ._errors import logger

# A thread that has ended, or could not be started, is tried again after so many seconds.
RESTART_PAUSE = 1.0
# A thread that waits for a silent node is left to end by itself after so many seconds.
MAX_JOIN = 1.5


class Worker:
    """Runs `work` in at most one thread at a time."""

    def __init__(self, name: str, work: Callable[[], None], loss: str) -> None:
        self._name = name
        # What the cache does without this thread.
        self._loss = loss
        self._work = work
        # Only the worker's own threads take this, and no signal interrupts those.
        self._running = threading.Lock()
        self._thread: threading.Thread | None = None
        self._next_start = -math.inf
        self._has_started = False
        self._has_warned = False

    def ensure_running(self, now: float) -> bool:
        """Says whether the host runs the thread."""
        if self._running.locked():
            return True
        if is_uwsgi_master():
            return False
        if now >= self._next_start:
            self._has_started = self._start()
            self._next_start = now + RESTART_PAUSE
        return self._has_started

    def join(self) -> None:
        if self._thread and self._thread is not threading.current_thread():
            self._thread.join(MAX_JOIN)

    def _start(self) -> bool:
        if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
            self._warn("uWSGI runs no threads without --enable-threads")
            return False
        try:
            threading.Thread(target=self._run, name=self._name, daemon=True).start()
        except RuntimeError:
            self._warn("the process cannot start a thread")
            return False
        return True

    def _run(self) -> None:
        if self._running.acquire(blocking=False):
            try:
                self._thread = threading.current_thread()
                self._work()
            finally:
                self._running.release()

    def _warn(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning("%s, so the near cache %s", reason, self._loss)


def is_uwsgi_master() -> bool:
    """uWSGI forks without Python's hooks, so a worker would serve the master's entries while no thread follows their changes."""
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "worker_id") and not uwsgi.worker_id() and not uwsgi.mule_id()
