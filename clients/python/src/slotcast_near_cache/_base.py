"""What the caches for threads and for asyncio share: the constructor, what never blocks, and a new start after a fork."""

import os
import threading
import weakref
from collections.abc import Sequence
from typing import Any

from ._codecs import JSON, Codec
from ._engine import Engine
from ._loads import Loads
from ._nodes import Nodes
from ._options import Options
from ._results import Read, Stats
from ._steps import clock
from ._writes import Writes


class BaseCache:
    # Calls that have not returned keep their order, as an event loop's must.
    _is_ordered = False

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        ttl: float = 300,
        absent_ttl: float = 30,
        stale_for: float = 0,
        max_staleness: float = 2,
        timeout: float = 5,
        load_timeout: float = 30,
        max_entries: int = 10_000,
        max_bytes: int = 64 << 20,
        codec: Codec = JSON,
        name: str | None = None,
        prefixes: Sequence[str] = (),
        **connection_options: Any,
    ) -> None:
        """Takes URLs or `host:port` of standalone ports, and connects at the first call. Times are in seconds.

        Further options, such as `db`, `password` and `ssl_ca_certs`, are those of redis-py's connections.
        """
        self._nodes = Nodes(addresses, connection_options)
        self._options = Options(
            ttl=ttl,
            absent_ttl=absent_ttl,
            stale_for=stale_for,
            max_staleness=max_staleness,
            timeout=timeout,
            load_timeout=load_timeout,
            max_entries=max_entries,
            max_bytes=max_bytes,
            codec=codec,
            name=name,
            prefixes=(prefixes,) if isinstance(prefixes, str) else tuple(prefixes),
        )
        self._derived_prefixes: set[str] = set()
        self._pid = os.getpid()
        self._start()
        CACHES.add(self)

    def peek(self, key: str) -> Read | None:
        """What `read` would return if it needs no request; otherwise None."""
        if entry := self._memory.hit(key, clock()):
            return Read(entry.value, "near")
        if self._memory.holds(key):
            self._here().follower.want()
        return None

    def stats(self) -> Stats:
        """A copy of the counters."""
        return self._memory.snapshot()

    def _expect_prefix(self, prefix: str) -> None:
        """For an adapter whose keys all have this prefix. Unless `prefixes` is set, the cache hears only those that it expects."""
        if prefix not in self._derived_prefixes:
            self._derived_prefixes.add(prefix)
            self._here().follower.on_new_prefix()

    def _start(self) -> None:
        self._nodes.shuffle()
        self._engine = Engine(self._nodes, self._options, self._derived_prefixes, self._is_ordered)
        self._memory = self._engine.memory
        self._loads = Loads(self._engine)
        self._writes = Writes(self._engine)
        self._finalizer = weakref.finalize(self, self._engine.stop)

    def _here(self) -> Engine:
        """This process's engine. A fork copies held locks, half-done changes and the parent's sockets, but no thread."""
        pid = os.getpid()
        if pid != self._pid:
            with RESTART_LOCKS.setdefault(pid, threading.Lock()):
                if pid != self._pid:
                    is_closed = self._engine.is_closed
                    self._finalizer.detach()
                    INHERITED.append(dict(vars(self)))
                    self._start()
                    self._engine.is_closed = is_closed
                    self._pid = pid
        return self._engine

    def _loads_here(self) -> Loads:
        self._here()
        return self._loads

    def _writes_here(self) -> Writes:
        self._here()
        return self._writes


CACHES: weakref.WeakSet[BaseCache] = weakref.WeakSet()
# A child never frees its parent's state: the finalizers would take those locks, and unregister sockets from the parent's event loop.
INHERITED: list[object] = []
# By process. A server that forks in C may skip Python's hook, and then several threads can notice the fork at once.
RESTART_LOCKS: dict[int, threading.Lock] = {}


def restart_all() -> None:
    for cache in CACHES:
        cache._here()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=restart_all)
