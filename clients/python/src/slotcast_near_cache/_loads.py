"""Reads with a loader. A key has one load at a time, whose result is stored only if the key still has the version from before it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from ._codecs import decode, encode
from ._engine import Engine, checked_keys
from ._errors import NearCacheError, UnavailableError
from ._fence import Write
from ._memory import Entry, Mark
from ._operation import Operation
from ._requests import checked
from ._results import Read
from ._steps import ENCLOSING_LOADS, Call, Signal, Steps, Wait, clock
from ._turns import Turn

# What a reader does with a load: runs it, takes its outcome, or waits for its end and looks again.
Role = Literal["run", "join", "wait"]

# Before a stale value is served, the stream gets so long to report a delete that preceded the load.
MAX_CATCH_UP = 0.25
CATCH_UP_PAUSE = 0.005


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

    def read(
        self,
        operation: Operation,
        key: str,
        loader: Callable[[], Any] | None,
        ttl: float | None,
        stale_for: float | None,
        may_wait: bool = True,
    ) -> Steps[Read]:
        """Without `may_wait`, the reader takes over from a load that is under way."""
        engine = self._engine
        if loader is None:
            return (yield from engine.read_many(operation, [key], stale_for))[0]
        checked_keys([key])
        ttl = self._options.ttl_or(ttl)
        stale_for = engine.stale_for_or(stale_for)
        if (load := self._running.get(key)) and load.is_over in ENCLOSING_LOADS.get():
            # The key's own loader asks, and would wait for itself.
            data = encode(self._options.codec, (yield Call(loader, load.is_over)))
            return engine.counted(Read(decode(self._options.codec, key, data), "loader"))
        awaited = None
        while True:
            turn = engine.join(operation, Turn([key], clock()))
            found = yield from self._find(operation, turn, key, stale_for, awaited, may_wait)
            engine.leave(turn)
            if isinstance(found, Read):
                return found
            load, role = found
            if role == "run":
                yield from self._run(operation, load, loader, ttl)
                self._end(load)
            else:
                yield Wait(load.began + self._options.load_timeout - clock(), load.is_over)
            if role == "wait" or load.outcome is None:
                awaited = load
            elif isinstance(load.outcome, Read):
                return engine.counted(load.outcome)
            else:
                return (yield from self._stale_or_raise(load, load.outcome, stale_for))

    def _find(
        self, operation: Operation, turn: Turn, key: str, stale_for: float, awaited: Load | None, may_wait: bool
    ) -> Steps[Read | tuple[Load, Role]]:
        """The turn keeps another load from storing between the fetch and this choice."""
        engine = self._engine
        mark = absence = None
        try:
            last = self._memory.stale(key, clock(), stale_for)
            requests = yield from engine.begin(operation, turn, has_fallback=True, is_hurried=last is not None)
            if read := engine.known(key, turn, must_exist=True):
                return read
            # What has overtaken a load may be a value, so a reader waits only once a fetch has found none.
            fetched = engine.fetched_for(key, turn)
            if may_wait and (found := self._under_way(key, clock(), awaited, fetched)) and (found[1] == "join" or fetched):
                return found
            mark = engine.mark(operation, key)
            entry = (yield from engine.fetch(operation, requests, [key]))[key]
            if entry.exists:
                return engine.counted(Read(entry.value, "cluster"))
            absence = entry
        except UnavailableError as error:
            self._engine.warn("a key is read without the cluster", error)
            if last and clock() < last.expires and (stale := engine.stale(key, stale_for)):
                return stale
        with self._memory.lock:
            if may_wait and (found := self._under_way(key, clock(), awaited, absence, is_cut_off=absence is None)):
                return found
            load = Load(mark or engine.mark(operation, key), absence, clock())
            operation.defer(self._end, load)
            self._running[key] = load
            self._memory.stats.loads += 1
            return load, "run"

    def _under_way(
        self, key: str, now: float, awaited: Load | None, fetched: Entry | None, is_cut_off: bool = False
    ) -> tuple[Load, Role] | None:
        """A load that began before a change of its key may have read the source too early, so joining it is like a hit.

        Where no stream watches the key, the reader's own fetch must have found the version from before the load.
        """
        with self._memory.lock:
            load = self._running.get(key)
            if not load or now >= load.began + self._options.load_timeout:
                return None
            # This one began after the reader's call. So no reader waits for a third load, however often the key changes.
            if awaited and load is not awaited:
                return load, "join"
            absence = load.absence
            is_trusted = (is_cut_off or not absence) and now < load.began + self._options.max_staleness
            if absence:
                is_trusted |= now < absence.log.trusted_until or (fetched is not None and fetched.version == absence.version)
            return load, "join" if is_trusted and load.mark.is_intact(absence) else "wait"

    def _run(self, operation: Operation, load: Load, loader: Callable[[], Any], ttl: float) -> Steps[None]:
        key = load.mark.key
        try:
            data = encode(self._options.codec, (yield Call(loader, load.is_over)))
            load.outcome = Read(decode(self._options.codec, key, data), "loader")
        except Exception as error:  # noqa: BLE001 - each reader raises it, or serves a stale value
            load.outcome = error
            return
        self._memory.drop_expired(key, clock())
        yield from self._store(operation, load, Write(key, data, ttl if data else min(ttl, self._options.absent_ttl)))

    def _end(self, load: Load) -> None:
        with self._memory.lock:
            if self._running.get(load.mark.key) is load:
                del self._running[load.mark.key]
            self._memory.unmark(load.mark)
        load.is_over.set()

    def _store(self, operation: Operation, load: Load, write: Write) -> Steps[None]:
        if not load.absence or not write.ttl:
            return
        engine = self._engine
        turn = engine.join(operation, Turn([write.key], clock()))
        try:
            if engine.is_stopped.is_set:
                raise UnavailableError("the near cache is closed")
            requests = yield from engine.begin(operation, turn, has_fallback=True)
            # An own write that has failed leaves the version as it was, although the source has changed.
            if not load.mark.is_written:
                [reply] = yield from requests.send([write.fenced(load.absence.version)])
                if checked(reply, write.key):
                    self._memory.drop([write.key])
                yield from engine.read_back(operation, turn, [write.key])
        except NearCacheError as error:
            self._engine.warn("a loaded value is not stored", error)
        engine.leave(turn)

    def _stale_or_raise(self, load: Load, error: Exception, stale_for: float) -> Steps[Read]:
        key = load.mark.key
        if load.absence and self._memory.stale(key, clock(), stale_for) and load.absence.log.index < load.absence.index:
            # Changes that the cache does not hear advance its position only with a heartbeat.
            self._engine.follower.want_proof()
            while load.absence.log.index < load.absence.index and clock() < load.began + MAX_CATCH_UP:
                yield Wait(CATCH_UP_PAUSE)
        if not (stale := self._engine.stale(key, stale_for)):
            raise error
        self._engine.warn("a loader has failed, and a stale value is served", error)
        return stale
