"""The entries, and the four rules that keep them true. There is no I/O here, and no clock.

1. Mark a key before fetching it (`mark`); `Turns` allows one fetch of a key at a time.
2. A change removes the entry and spoils the marks (`invalidate`, `drop`, `drop_where`).
3. Keep a reply only if its mark is intact (`keep`).
4. Serve an entry only within its TTL, and while its shard's log is confirmed (`hit`, `confirm`).

A signal handler may interrupt a caller anywhere, so each change leaves a safe state after every instruction.
"""

import dataclasses
import math
import threading
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from ._options import Options
from ._results import Stats

NEVER = -math.inf
# Roughly what an entry takes beside its key and value.
ENTRY_BYTES = 400


@dataclass(slots=True, eq=False)
class Log:
    """How far one shard's invalidation log has been heard."""

    lineage: int
    index: int
    # Every change before this time has been heard; NEVER until the present subscription has caught up.
    confirmed: float = NEVER
    trusted_until: float = NEVER
    # The same, but a pause of the stream does not end it early.
    stale_from: float = NEVER


# Stands for the log of a key whose changes this cache does not hear.
UNHEARD = Log(0, 0)


@dataclass(slots=True, eq=False)
class Entry:
    """What a fetch has found."""

    value: Any
    exists: bool
    version: bytes
    slot: int
    size: int
    asked: float
    expires: float
    log: Log
    # The reply includes the log's changes up to here.
    index: int
    is_current: bool = False
    is_used: bool = False
    is_hit_queued: bool = False
    has_heard_expiry: bool = False
    # If the key does not exist: the entry that has expired, for stale serving.
    expired: Entry | None = None

    def includes(self, log: Log, index: int) -> bool:
        return log is self.log and index <= self.index


@dataclass(slots=True, eq=False)
class Mark:
    """Collects the changes of a key during a fetch or a load."""

    key: str
    is_spoiled: bool = False
    # This cache has written the key, or tried to.
    is_written: bool = False
    changes: dict[Log, int] = field(default_factory=dict)

    def is_intact(self, entry: Entry | None) -> bool:
        return not self.is_spoiled and all(entry and entry.includes(log, index) for log, index in self.changes.items())


class Memory:
    def __init__(self, options: Options) -> None:
        self.lock = threading.RLock()
        self.stats = Stats()
        self.longest_stale_for = options.stale_for
        self._options = options
        # The entries' sizes together. None while they change, and after an interrupted change.
        self._bytes: int | None = 0
        self._entries: OrderedDict[str, Entry] = OrderedDict()
        self._marks: dict[str, list[Mark]] = {}
        self._hits: deque[str] = deque()

    def unlock(self) -> None:
        """Gives up the lock, if an exception has left it with this thread."""
        with suppress(RuntimeError):
            while True:
                self.lock.release()

    def snapshot(self) -> Stats:
        return dataclasses.replace(self.stats, entries=len(self._entries), bytes=self._size())

    def holds(self, key: str) -> bool:
        return key in self._entries

    def needs_stream(self, now: float) -> bool:
        """Fetches and loads watch their keys. A value that may be served as stale must be heard of before an outage begins."""
        with self.lock:
            values = filter(None, map(self._last_value, self._entries)) if self.longest_stale_for else ()
            return bool(self._marks) or any(now < value.expires + self.longest_stale_for for value in values)

    def hit(self, key: str, now: float, must_exist: bool = False, stale_for: float | None = None) -> Entry | None:
        """Takes no lock. `is_current` is read last, because the stream removes entries before it extends the trust."""
        entry = self._entries.get(key)
        if entry is None or now >= entry.log.trusted_until or now >= entry.expires or not entry.is_current:
            return None
        if not entry.exists:
            if must_exist:
                return None
        elif not entry.is_hit_queued and len(self._hits) < self._options.max_entries:
            self._hits.append(key)
            entry.is_hit_queued = True
        if stale_for and stale_for > self.longest_stale_for:
            # The stream must not pause now, or a delete would go unheard and its value be served as stale.
            self.longest_stale_for = stale_for
        entry.is_used = True
        self.stats.near += 1
        return entry

    def stale(self, key: str, now: float, stale_for: float) -> Entry | None:
        """The last value, if it is merely expired or unconfirmed, and has not been so for longer than `stale_for`."""
        with self.lock:
            entry = self._last_value(key)
            if entry and stale_for and now < min(entry.expires, entry.log.stale_from) + stale_for:
                self._entries[key].is_used = True
                return entry
            return None

    def confirm(self, log: Log, time: float) -> None:
        log.confirmed = max(log.confirmed, time)
        log.stale_from = max(log.stale_from, time + self._options.max_staleness)
        log.trusted_until = log.stale_from

    def mark(self, mark: Mark) -> None:
        with self.lock:
            self._marks.setdefault(mark.key, []).append(mark)

    def unmark(self, mark: Mark) -> None:
        with self.lock:
            if others := [other for other in self._marks.get(mark.key, ()) if other is not mark]:
                self._marks[mark.key] = others
            else:
                self._marks.pop(mark.key, None)

    def keep(self, mark: Mark, entry: Entry, now: float) -> None:
        """Even a reply that is not kept ends the older entry, or the next read would go back to that."""
        with self.lock:
            last = self._last_value(mark.key)
            self._remove(mark.key)
            if last and not entry.exists and last.expires <= now:
                entry.expired = last
                entry.size = last.size
            entry.is_current = entry.log is not UNHEARD and mark.is_intact(entry)
            if entry.exists:
                # The value has overtaken any load under way, even if the stream has not said so yet.
                self.drop([mark.key])
            if entry.is_current or entry.expired:
                self._insert(mark.key, entry)

    def invalidate(self, log: Log, key: str, index: int, now: float, is_expiry: bool | None = None) -> None:
        """`is_expiry` is None if the server gives no reason."""
        with self.lock:
            self.stats.invalidations += 1
            entry = self._entries.get(key)
            last = self._last_value(key)
            has_expired = False
            if last and not last.includes(log, index):
                # Without a reason, the first change after the TTL is taken for the server's removal of the key.
                guess = last.expires <= now <= log.confirmed + self._options.max_expiry_lag and not last.has_heard_expiry
                has_expired = guess if is_expiry is None else is_expiry
                last.has_heard_expiry = True
                if not has_expired:
                    self._remove(key)
            if entry and not entry.includes(log, index):
                entry.is_current = False
                if not has_expired:
                    self._remove(key)
            for mark in self._marks.get(key, ()):
                mark.changes[log] = max(index, mark.changes.get(log, index))

    def drop(self, keys: Iterable[str], *, is_own_write: bool = False) -> None:
        with self.lock:
            for key in keys:
                self._remove(key)
                for mark in self._marks.get(key, ()):
                    mark.is_spoiled = True
                    mark.is_written |= is_own_write

    def drop_expired(self, key: str, now: float) -> None:
        with self.lock:
            if (last := self._last_value(key)) and last.expires <= now:
                self._remove(key)

    def drop_where(self, is_entry_hit: Callable[[Entry], bool], is_mark_hit: Callable[[str], bool]) -> None:
        with self.lock:
            self.drop([key for key, entry in self._entries.items() if is_entry_hit(entry)])
            for key in filter(is_mark_hit, self._marks):
                for mark in self._marks[key]:
                    mark.is_spoiled = True

    def drop_all(self) -> None:
        with self.lock:
            self.drop([*self._entries, *self._marks])

    def drop_keys(self, is_changed: Callable[[str], object], *, is_own_write: bool = False) -> None:
        with self.lock:
            self.drop(filter(is_changed, [*self._entries, *self._marks]), is_own_write=is_own_write)

    def has_hits(self) -> bool:
        return bool(self._hits)

    def take_hits(self, limit: int) -> list[str]:
        """The keys whose hits have waited longest for a report."""
        keys = [self._hits.popleft() for _ in range(min(limit, len(self._hits)))]
        for key in keys:
            if entry := self._entries.get(key):
                entry.is_hit_queued = False
        return keys

    def _last_value(self, key: str) -> Entry | None:
        entry = self._entries.get(key)
        return entry.expired if entry and not entry.exists else entry

    def _insert(self, key: str, entry: Entry) -> None:
        """Evicts by the second-chance approximation of LRU, under which a hit only sets a flag."""
        if entry.size > self._options.max_bytes or not self._options.max_entries:
            return
        chances = len(self._entries)
        while len(self._entries) >= self._options.max_entries or self._size() + entry.size > self._options.max_bytes:
            oldest_key, oldest = next(iter(self._entries.items()))
            if oldest.is_used and chances:
                chances -= 1
                oldest.is_used = False
                self._entries.move_to_end(oldest_key)
            else:
                self._remove(oldest_key)
                self.stats.evictions += 1
        size = self._size()
        self._bytes = None
        self._entries[key] = entry
        self._bytes = size + entry.size

    def _remove(self, key: str) -> None:
        if entry := self._entries.get(key):
            entry.is_current = False
            size = self._size()
            self._bytes = None
            del self._entries[key]
            self._bytes = size - entry.size

    def _size(self) -> int:
        size = self._bytes
        return sum(entry.size for entry in list(dict.values(self._entries))) if size is None else size
