"""Reads with a loader. They share one load per key, whose result is stored only if the key still has the version from before it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ._codecs import decode, encode
from ._engine import Engine, checked_keys
from ._errors import NearCacheError, UnavailableError, logger
from ._fence import Write
from ._memory import NEVER, Entry, Mark
from ._requests import checked
from ._results import Read
from ._steps import Call, Signal, Steps, Wait, clock

# Before a stale value is served, the stream gets so long to report a delete that preceded the load.
MAX_CATCH_UP = 0.25
CATCH_UP_PAUSE = 0.005
WARNING_INTERVAL = 1.0


@dataclass
class Load:
    mark: Mark
    # The fetch that found no key; None if the cluster did not answer.
    absence: Entry | None
    began: float
    is_over: Signal = field(default_factory=Signal)
    # It stays None if the loader is interrupted.
    outcome: Read | Exception | None = None


class Loads:
    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._memory = engine.memory
        self._options = engine.options
        self._running: dict[str, Load] = {}
        self._warned = NEVER

    def read(self, key: str, loader: Callable[[], Any] | None, ttl: float | None, stale_for: float | None) -> Steps[Read]:
        if loader is None:
            return (yield from self._engine.read_many([key], stale_for))[0]
        checked_keys([key])
        ttl = self._options.ttl_or(ttl)
        stale_for = self._options.stale_for_or(stale_for)
        with self._engine.operation():
            while True:
                found, is_new = yield from self._find(key, stale_for)
                if isinstance(found, Read):
                    return found
                if is_new:
                    yield from self._run(found, loader, ttl)
                else:
                    yield Wait(found.began + self._options.load_timeout - clock(), found.is_over)
                if isinstance(found.outcome, Read):
                    return self._engine.counted(found.outcome)
                if found.outcome is not None:
                    return (yield from self._stale_or_raise(found, found.outcome, stale_for))

    def _find(self, key: str, stale_for: float) -> Steps[tuple[Read | Load, bool]]:
        """The value, or a load and whether it is new. The turn keeps another load from storing between the fetch and this choice."""
        engine = self._engine
        mark = absence = None
        with engine.turn([key]) as turn:
            try:
                try:
                    last = self._memory.stale(key, clock(), stale_for)
                    requests = yield from engine.begin(turn, has_fallback=True, is_hurried=last is not None)
                    if found := engine.known(key, turn, must_exist=True) or self._joinable(key, clock()):
                        return found, False
                    mark = self._memory.mark(key, is_for_load=True)
                    entry = (yield from engine.fetch(requests, [key]))[key]
                    if entry.exists:
                        return engine.counted(Read(entry.value, "cluster")), False
                    absence = entry
                except UnavailableError as error:
                    self._warn(f"{key!r} is read without the cluster", error)
                    if last and clock() < last.expires and (stale := engine.stale(key, stale_for)):
                        return stale, False
                with self._memory.lock:
                    if load := self._joinable(key, clock(), absence):
                        return load, False
                    self._running[key] = load = Load(mark or self._memory.mark(key, is_for_load=True), absence, clock())
                    self._memory.stats.loads += 1
                    mark = None
                    return load, True
            finally:
                if mark:
                    self._memory.unmark(mark)

    def _joinable(self, key: str, now: float, absence: Entry | None = None) -> Load | None:
        """A load that began before a change of its key may have read the source too early, so joining it is like a hit."""
        with self._memory.lock:
            load = self._running.get(key)
            if not load or load.mark.is_written or now >= load.began + self._options.load_timeout:
                return None
            if absence and load.absence and absence.version == load.absence.version:
                return load
            trusted_until = max(load.began + self._options.max_staleness, load.absence.log.trusted_until if load.absence else NEVER)
            return load if now < trusted_until and load.mark.is_intact(load.absence) else None

    def _run(self, load: Load, loader: Callable[[], Any], ttl: float) -> Steps[None]:
        key = load.mark.key
        try:
            data = encode(self._options.codec, (yield Call(loader)))
            load.outcome = Read(decode(self._options.codec, key, data), "loader")
            self._memory.drop_expired(key, clock())
            yield from self._store(load, Write(key, data, ttl if data else min(ttl, self._options.absent_ttl)))
        except Exception as error:  # noqa: BLE001 - each reader raises it, or serves a stale value
            load.outcome = error
        finally:
            with self._memory.lock:
                self._memory.unmark(load.mark)
                if self._running.get(key) is load:
                    del self._running[key]
            load.is_over.set()

    def _store(self, load: Load, write: Write) -> Steps[None]:
        if not load.absence or not write.ttl:
            return
        try:
            if self._engine.stop.is_set():
                raise UnavailableError("the near cache is closed")
            with self._engine.turn([write.key]) as turn:
                requests = yield from self._engine.begin(turn, has_fallback=True)
                # An own write that has failed leaves the version as it was, although the source has changed.
                if not load.mark.is_written:
                    [reply] = yield from requests.send([write.fenced(load.absence.version)])
                    if checked(reply, write.key):
                        self._memory.drop([write.key])
                    yield from self._engine.read_back([write.key])
        except NearCacheError as error:
            self._warn(f"the loaded value of {write.key!r} is not stored", error)

    def _stale_or_raise(self, load: Load, error: Exception, stale_for: float) -> Steps[Read]:
        key = load.mark.key
        if load.absence and self._memory.stale(key, clock(), stale_for):
            while load.absence.log.index < load.absence.index and clock() < load.began + MAX_CATCH_UP:
                yield Wait(CATCH_UP_PAUSE)
        if not (stale := self._engine.stale(key, stale_for)):
            raise error
        self._warn(f"the loader of {key!r} has failed, and a stale value is served", error)
        return stale

    def _warn(self, what: str, error: Exception) -> None:
        self._memory.stats.errors += 1
        if clock() >= self._warned + WARNING_INTERVAL:
            self._warned = clock()
            logger.warning("%s: %r", what, error)
