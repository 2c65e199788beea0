"""Reports hits. Without that, a full cluster would first evict the keys that are read most, because their reads never reach it."""

import threading
from contextlib import suppress

from redis.exceptions import NoPermissionError

from ._errors import UnavailableError
from ._host import Worker
from ._memory import NEVER, Memory
from ._nodes import Nodes
from ._pools import Pool
from ._steps import Send, Signal, clock

# Seconds between reports while the cluster evicts, and while it does not. A report reaches every shard, and costs as much as ten proofs.
BUSY_INTERVAL = 0.1
QUIET_INTERVAL = 15.0
# The cluster counts as evicting for so long after the last sign of it.
EVICTION_MEMORY = 5.0
REPORT_TIMEOUT = 1.0
# Keys in one report. A cluster whose keys change faster also evicts faster, and is told more.
MIN_REPORT = 100
MAX_REPORT = 2000
FORBIDDEN_REPORT_PAUSE = 60


class Reporter:
    """The follower's thread calls these methods. The reports have a thread of their own, because a shard without a leader holds them up."""

    def __init__(self, nodes: Nodes, memory: Memory) -> None:
        self._nodes = nodes
        self._memory = memory
        self._worker = Worker("slotcast-hits", self._run, "reports no hits")
        self._is_due = threading.Event()
        self._stop = Signal()
        self._next_quiet_report = NEVER
        self._forbidden_until = NEVER
        self._evicts_until = NEVER
        self._evictions_per_second = 0.0

    def start(self, now: float) -> None:
        self._worker.ensure_running(now)

    def stop(self) -> None:
        self._stop.set()
        self._is_due.set()
        self._worker.join()

    def on_pause(self, now: float) -> None:
        """Reports the last hits, because no tick follows."""
        self._evicts_until = NEVER
        self._next_quiet_report = NEVER
        self.on_tick(now)

    def on_evictions(self, now: float, per_second: float | None = None) -> None:
        if per_second is not None:
            self._evictions_per_second = per_second
        self._evicts_until = now + EVICTION_MEMORY
        self.on_tick(now)

    def on_tick(self, now: float) -> None:
        if self._memory.has_hits() and now >= self._forbidden_until and (now < self._evicts_until or now >= self._next_quiet_report):
            self._next_quiet_report = now + QUIET_INTERVAL
            self._is_due.set()

    def _run(self) -> None:
        pool = Pool(self._nodes, REPORT_TIMEOUT)
        while self._is_due.wait():
            self._is_due.clear()
            if self._stop.is_set:
                break
            self._report(pool, 0)
            heard = self._memory.stats.invalidations
            while self._forbidden_until <= clock() < self._evicts_until and not self._stop.wait(BUSY_INTERVAL):
                changes = self._memory.stats.invalidations - heard
                heard += changes
                # A cache that is confined to prefixes hears few changes. Each eviction stands for two: its own, and a write.
                self._report(pool, max(changes, int(2 * self._evictions_per_second * BUSY_INTERVAL)))
        pool.close()

    def _report(self, pool: Pool, changes: int) -> None:
        if keys := self._memory.take_hits(min(MIN_REPORT + 2 * changes, MAX_REPORT)):
            with suppress(UnavailableError):
                [reply] = pool.send(Send(self._nodes.route, [("TOUCH", *keys)], REPORT_TIMEOUT))
                if isinstance(reply, NoPermissionError):
                    self._forbidden_until = clock() + FORBIDDEN_REPORT_PAUSE
