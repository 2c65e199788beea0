"""One process's cache: accepting calls, their turns, reads and closing, as steps. A call takes its turn before it first yields."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from redis.crc import key_slot

from ._checks import check_server, watch_outage
from ._codecs import decode
from ._errors import ClosedError, ConfigurationError, NearCacheError, UnavailableError, UncertainError, describe, logger
from ._follower import Follower
from ._health import Health
from ._host import Worker
from ._memory import ENTRY_BYTES, NEVER, Entry, Mark, Memory
from ._nodes import Nodes
from ._operation import Operation
from ._options import FOREVER, Options
from ._requests import KEYS_PER_REQUEST, Requests, checked
from ._results import Read
from ._steps import Signal, Steps, Wait, clock
from ._stream import Stream, groups
from ._turns import Turn, Turns

# The server counts whole milliseconds, and an entry must not outlive its key.
TTL_MARGIN_MS = 2
WARNING_INTERVAL = 1.0


class Engine:
    def __init__(self, nodes: Nodes, options: Options, derived_prefixes: set[str], is_ordered: bool) -> None:
        self.options = options
        self.patience = options.patience
        self.is_ordered = is_ordered
        self.memory = Memory(options)
        self.stream = Stream(self.memory)
        self.health = Health(options)
        self.follower = Follower(nodes, options, self.memory, self.stream, self.health, derived_prefixes)
        self.is_stopped = Signal()
        self.is_closed = False
        # A cache that has no room has no stream, and a thread only during an outage.
        watch = partial(watch_outage, nodes, self.health, self.patience, self.is_stopped)
        self._watcher = Worker("slotcast-outage", watch, "has a call look for the outage's end now and then")
        self._nodes = nodes
        self._turns = Turns(is_ordered, merge_window=self.patience)
        self._operations: set[Operation] = set()
        self._is_drained = Signal()
        self._is_server_checked = False
        self._warned = NEVER

    def run[T](self, body: Callable[..., Steps[T]], *arguments: Any, fails_fast: bool = False) -> Steps[T]:
        """Gives `body` an operation, and releases what that holds, however it ends."""
        operation = Operation(fails_fast)
        try:
            try:
                self._operations.add(operation)
                if self.is_closed and body != self.close:
                    raise ClosedError("the near cache is closed")
                result = yield from body(operation, *arguments)
            finally:
                self._finish(operation)
        except GeneratorExit:
            # The garbage collector may be at work in a thread that holds the lock by right.
            raise
        except BaseException:
            self.memory.unlock()
            self._finish(operation)
            raise
        return result

    def _finish(self, operation: Operation) -> None:
        operation.release()
        self._retire(operation)
        if self.health.is_down and not self.is_closed:
            self.follower.want()
            (self.follower.worker if self.options.has_room else self._watcher).ensure_running(clock())

    def _retire(self, operation: Operation) -> None:
        self._operations.discard(operation)
        if self.is_closed and not self._operations:
            self._is_drained.set()

    def close(self, operation: Operation) -> Steps[None]:
        operation.defer(self._shut)
        is_first = not self.is_closed
        self.is_closed = True
        under_way = self._operations.copy()
        self.memory.drop_all()
        self._retire(operation)
        yield Wait(self.options.timeout + self.patience, self._is_drained)
        if is_first and (failed := sum(other.is_writing for other in under_way)):
            raise UncertainError(f"{failed} write(s) that were under way at close() have not succeeded")

    def _shut(self) -> None:
        self.is_closed = True
        self.memory.drop_all()
        self.stop()

    def stop(self) -> None:
        self.is_stopped.set()
        self.follower.stop()

    def join_threads(self) -> None:
        self.follower.worker.join()
        self._watcher.join()

    def read_many(self, operation: Operation, keys: Iterable[str], stale_for: float | None) -> Steps[list[Read]]:
        keys = checked_keys(keys)
        stale_for = self.stale_for_or(stale_for)
        now = clock()
        reads = {key: Read(entry.value, "near") for key in keys if (entry := self.memory.hit(key, now))}
        if missing := dict.fromkeys(key for key in keys if key not in reads):
            turn = self.join(operation, Turn(missing, now))
            try:
                has_stale = all(self.memory.stale(key, now, stale_for) for key in missing)
                requests = yield from self.begin(operation, turn, has_fallback=has_stale, is_hurried=has_stale)
                reads |= {key: read for key in missing if (read := self.known(key, turn))}
                entries = yield from self.fetch(operation, requests, [key for key in missing if key not in reads])
                reads |= {key: self.counted(Read(entry.value, "cluster")) for key, entry in entries.items()}
            except UnavailableError:
                for key in missing:
                    if not (read := reads.get(key) or self.stale(key, stale_for)):
                        raise
                    reads[key] = read
        return [reads[key] for key in keys]

    def stale_for_or(self, stale_for: float | None) -> float:
        stale_for = self.options.stale_for_or(stale_for)
        self.memory.longest_stale_for = max(self.memory.longest_stale_for, stale_for)
        return stale_for

    def warn(self, what: str, error: Exception) -> None:
        """For a failure that no caller sees."""
        self.memory.stats.errors += 1
        if clock() >= self._warned + WARNING_INTERVAL:
            self._warned = clock()
            logger.warning("%s: %s", what, describe(error))

    def busy_keys(self) -> list[str]:
        return list(self._turns.queues)

    def join(self, operation: Operation, turn: Turn) -> Turn:
        """A write drops its keys at the call, so that later reads queue up, and at its end, for the fetches and loads beside it."""
        operation.defer(self.leave, turn)
        with self.memory.lock:
            self._turns.join(turn)
            if turn.is_write:
                self.memory.drop(turn.keys)
        return turn

    def end_write(self, turn: Turn) -> None:
        with self.memory.lock:
            self.memory.drop((key for key in turn.keys if key not in turn.successors), is_own_write=True)
            self._turns.end_write(turn)

    def leave(self, turn: Turn) -> None:
        with self.memory.lock:
            if turn.is_write:
                self.end_write(turn)
            self._turns.leave(turn)

    def wake(self, keys: Iterable[str]) -> None:
        """Resumes a paused stream, if it could keep one of the keys."""
        if any(map(self.stream.hears, keys)):
            self.follower.want()

    def begin(self, operation: Operation, turn: Turn, *, has_fallback: bool = False, is_hurried: bool = False) -> Steps[Requests]:
        """Waits for the stream, and for the turn."""
        if self.options.has_room and not self.is_stopped.is_set and self.follower.worker.ensure_running(clock()):
            yield from self._await_stream(turn)
        elif not self._is_server_checked and not self.health.is_down:
            self._is_server_checked = yield from check_server(self._nodes, self.patience, turn.called + self.options.timeout / 2)
        if (has_fallback or operation.fails_fast) and not self.health.admits_request(clock()):
            raise UnavailableError("the cluster is down")
        deadline = turn.called + (self.patience if is_hurried else self.options.timeout)
        if not turn.is_due.is_set:
            yield Wait(deadline - clock(), turn.is_due)
        if not turn.is_due.is_set:
            raise UnavailableError("the cluster has not answered the earlier calls for this key in time")
        with self.memory.lock:
            turn.is_started = True
        return Requests(self._nodes, self.health, turn.called, deadline, self.patience, may_retry=not self.health.is_down)

    def _await_stream(self, turn: Turn) -> Steps[None]:
        follower = self.follower
        if not follower.has_tried.is_set and not self.health.is_down:
            yield Wait(self.options.timeout / 2, follower.has_tried)
        if refusal := follower.refusal:
            raise ConfigurationError(refusal)
        if not turn.is_write:
            self.wake(turn.keys)
            if not follower.has_resumed.is_set and any(map(self.memory.holds, turn.keys)):
                yield Wait(self.options.max_resume_wait, follower.has_resumed)

    def known(self, key: str, turn: Turn, *, must_exist: bool = False) -> Read | None:
        """What the turns before this one have found."""
        if entry := self.memory.hit(key, clock(), must_exist):
            return Read(entry.value, "near")
        entry = self.fetched_for(key, turn)
        if entry and (entry.exists or not must_exist):
            return self.counted(Read(entry.value, "cluster"))
        return None

    def fetched_for(self, key: str, turn: Turn) -> Entry | None:
        entry = self._turns.queues[key].fetched
        return entry if entry and entry.asked > turn.called else None

    def stale(self, key: str, stale_for: float) -> Read | None:
        entry = self.memory.stale(key, clock(), stale_for)
        return self.counted(Read(entry.value, "stale")) if entry else None

    def counted(self, read: Read) -> Read:
        with self.memory.lock:
            setattr(self.memory.stats, read.source, getattr(self.memory.stats, read.source) + 1)
        return read

    def mark(self, operation: Operation, key: str) -> Mark:
        mark = Mark(key)
        operation.defer(self.memory.unmark, mark)
        self.memory.mark(mark)
        self.wake([key])
        return mark

    def fetch(self, operation: Operation, requests: Requests, keys: list[str]) -> Steps[dict[str, Entry]]:
        """The caller is the first in the keys' queues. STATUS tells which changes the replies include, so a late push drops nothing."""
        entries = {}
        for batch in groups(keys, KEYS_PER_REQUEST):
            marks = [self.mark(operation, key) for key in batch]
            reads = [(command, key) for key in batch for command in ("VERSION", "GET", "PTTL")]
            heads = {}
            if any(map(self.stream.hears, batch)):
                status, *replies = yield from requests.send([("INVALIDATIONS", "STATUS"), *reads])
                logs = [dict(groups(fields, 2)) for fields in checked(status, "INVALIDATIONS")[1::2]]
                heads = {log[b"lineage"]: log[b"head"] for log in logs}
            else:
                replies = yield from requests.send(reads)
            for mark, reply in zip(marks, groups(replies, 3)):
                entries[mark.key] = self._keep(mark, reply, heads, requests.sent)
                self.memory.unmark(mark)
        return entries

    def read_back(self, operation: Operation, turn: Turn, keys: list[str]) -> Steps[None]:
        """Only a fetch makes an entry. After a write it lets the next read hit, and gives stale serving its value."""
        with self.memory.lock:
            keys = [key for key in keys if self.stream.hears(key) and self._turns.is_first(turn, key) and self._may_keep(key)]
        now = clock()
        with suppress(NearCacheError):
            yield from self.fetch(operation, Requests(self._nodes, self.health, now, now + self.patience, self.patience, False), keys)

    def _may_keep(self, key: str) -> bool:
        return not self.is_closed and not self._turns.queues[key].writes

    def _keep(self, mark: Mark, replies: list[Any], heads: dict[int, int], asked: float) -> Entry:
        version, data, ttl_ms = (checked(reply, mark.key) for reply in replies)
        value = decode(self.options.codec, mark.key, data)
        name = mark.key.encode()
        with self.memory.lock:
            log = self.stream.log_of(name, version)
            entry = Entry(
                value=value,
                exists=data is not None,
                version=version,
                slot=key_slot(name),
                size=ENTRY_BYTES + len(name) + len(data or b""),
                asked=asked,
                expires=FOREVER if data is None or ttl_ms == -1 else asked + (ttl_ms - TTL_MARGIN_MS) / 1000,
                log=log,
                index=heads.get(log.lineage, -1),
            )
            mark.is_spoiled |= not self._may_keep(mark.key)
            self.memory.keep(mark, entry, clock())
            self._turns.queues[mark.key].fetched = entry
        return entry


def checked_keys(keys: Iterable[str]) -> list[str]:
    if isinstance(keys, str):
        raise TypeError("expected several keys, not one str")
    keys = list(keys)
    for key in keys:
        if not isinstance(key, str):
            raise TypeError(f"a key must be a str, not {type(key).__name__}")
        # A lone surrogate fails here, rather than in the thread that follows the invalidations.
        key.encode()
    return keys
