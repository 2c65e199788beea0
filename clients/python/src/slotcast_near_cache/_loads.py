"""Reads with a loader. A key has one load at a time, whose result is stored only if the key still has the version from before it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from ._codecs import decode, encode
from ._engine import Engine, checked_keys
from ._errors import NearCacheError, UnavailableError, logger
from ._fence import Write
from ._memory import NEVER, Entry, Mark
from ._requests import checked
from ._results import Read
from ._steps import ENCLOSING_LOADS, Call, Signal, Steps, Wait, clock

# What a reader does with a load: runs it, takes its outcome, or waits for its end and looks again.
Role = Literal["run", "join", "wait"]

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
            if (load := self._running.get(key)) and load.is_over in ENCLOSING_LOADS.get():
                # The key's own loader asks, and would wait for itself.
                data = encode(self._options.codec, (yield Call(loader, load.is_over)))
                return self._engine.counted(Read(decode(self._options.codec, key, data), "loader"))
            awaited = None
            while True:
                found = yield from self._find(key, stale_for, awaited)
                if isinstance(found, Read):
                    return found
                load, role = found
                if role == "run":
                    yield from self._run(load, loader, ttl)
                else:
                    yield Wait(load.began + self._options.load_timeout - clock(), load.is_over)
                if role == "wait" or load.outcome is None:
                    awaited = load
                elif isinstance(load.outcome, Read):
                    return self._engine.counted(load.outcome)
                else:
                    return (yield from self._stale_or_raise(load, load.outcome, stale_for))

    def _find(self, key: str, stale_for: float, awaited: Load | None) -> Steps[Read | tuple[Load, Role]]:
        """The turn keeps another load from storing between the fetch and this choice."""
        engine = self._engine
        mark = absence = None
        with engine.turn([key]) as turn:
            try:
                try:
                    last = self._memory.stale(key, clock(), stale_for)
                    requests = yield from engine.begin(turn, has_fallback=True, is_hurried=last is not None)
                    if read := engine.known(key, turn, must_exist=True):
                        return read
                    # What has overtaken a load may be a value, so a reader waits only once a fetch has found none.
                    if (found := self._under_way(key, clock(), awaited)) and (found[1] == "join" or engine.fetched_for(key, turn)):
                        return found
                    mark = self._memory.mark(key)
                    entry = (yield from engine.fetch(requests, [key]))[key]
                    if entry.exists:
                        return engine.counted(Read(entry.value, "cluster"))
                    absence = entry
                except UnavailableError as error:
                    self._warn(f"{key!r} is read without the cluster", error)
                    if last and clock() < last.expires and (stale := engine.stale(key, stale_for)):
                        return stale
                with self._memory.lock:
                    if found := self._under_way(key, clock(), awaited):
                        return found
                    self._running[key] = load = Load(mark or self._memory.mark(key), absence, clock())
                    self._memory.stats.loads += 1
                    mark = None
                    return load, "run"
            finally:
                if mark:
                    self._memory.unmark(mark)

    def _under_way(self, key: str, now: float, awaited: Load | None) -> tuple[Load, Role] | None:
        """A load that began before a change of its key may have read the source too early, so joining it is like a hit."""
        with self._memory.lock:
            load = self._running.get(key)
            if not load or now >= load.began + self._options.load_timeout:
                return None
            # This one began after the reader's call. So no reader waits for a third load, however often the key changes.
            if awaited and load is not awaited:
                return load, "join"
            trusted_until = max(load.began + self._options.max_staleness, load.absence.log.trusted_until if load.absence else NEVER)
            return load, "join" if now < trusted_until and load.mark.is_intact(load.absence) else "wait"

    def _run(self, load: Load, loader: Callable[[], Any], ttl: float) -> Steps[None]:
        key = load.mark.key
        try:
            data = encode(self._options.codec, (yield Call(loader, load.is_over)))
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
