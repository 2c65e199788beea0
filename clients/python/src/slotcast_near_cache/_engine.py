"""Reads, writes and closing as steps, for one process. Each operation takes its place in the order before it first yields."""

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from redis.crc import key_slot

from ._background import Follower, report_hits
from ._codecs import decode, encode
from ._errors import ClosedError, ConfigurationError, NearCacheError, UnavailableError, UncertainError
from ._fence import Write, write_all
from ._memory import ENTRY_BYTES, Entry, Mark, Memory
from ._nodes import Nodes
from ._options import FOREVER, Options
from ._requests import KEYS_PER_REQUEST, Requests, checked
from ._results import Read
from ._steps import Command, Signal, Steps, Wait, clock
from ._stream import Stream, groups
from ._turns import Turn, Turns

# The server counts whole milliseconds, and an entry must not outlive its key.
TTL_MARGIN_MS = 2
# A thread that waits for a silent node is left to end by itself after so many seconds.
MAX_JOIN = 1.5


class Engine:
    def __init__(self, nodes: Nodes, options: Options) -> None:
        self.options = options
        self.patience = options.patience
        self.memory = Memory(options)
        self.stream = Stream(self.memory)
        self.stop = threading.Event()
        self.follower = Follower(nodes, options, self.stream, self.stop)
        self.is_closed = False
        self._reporter = threading.Thread(target=report_hits, args=(nodes, self.memory, self.stop), name="slotcast-hits", daemon=True)
        self._nodes = nodes
        self._turns = Turns()
        self._operations = 0
        self._is_drained = Signal()
        # Once the cache is closed, a write that fails stays in this count.
        self._unfinished_writes = 0

    def read_many(self, keys: Iterable[str], stale_for: float | None) -> Steps[list[Read]]:
        keys = checked_keys(keys)
        stale_for = self.options.stale_for_or(stale_for)
        now = clock()
        reads = {key: Read(entry.value, "near") for key in keys if (entry := self.memory.hit(key, now))}
        missing = [key for key in keys if key not in reads]
        with self.operation(), self.turn(missing) as turn:
            try:
                if missing:
                    has_stale = all(self.memory.stale(key, now, stale_for) for key in missing)
                    requests = yield from self.begin(turn, has_fallback=has_stale, is_hurried=has_stale)
                    reads |= {key: read for key in turn.keys if (read := self.known(key, turn))}
                    entries = yield from self.fetch(requests, [key for key in turn.keys if key not in reads])
                    reads |= {key: self.counted(Read(entry.value, "cluster")) for key, entry in entries.items()}
            except UnavailableError:
                for key in turn.keys:
                    if not (read := reads.get(key) or self.stale(key, stale_for)):
                        raise
                    reads[key] = read
        return [reads[key] for key in keys]

    def set_many(self, values: Mapping[str, Any], ttl: float | None) -> Steps[None]:
        ttl = self.options.ttl_or(ttl)
        yield from self._write([Write(key, encode(self.options.codec, values[key]), ttl) for key in checked_keys(values)])

    def delete_many(self, keys: Iterable[str]) -> Steps[int]:
        writes = [Write(key) for key in dict.fromkeys(checked_keys(keys))]
        yield from self._write(writes)
        return sum(write.has_removed for write in writes)

    def execute(self, commands: Iterable[Command], keys: Iterable[str] | None) -> Steps[list[Any]]:
        commands = list(commands)
        if not all(map(is_command, commands)):
            raise TypeError("a command must be a list or tuple of str, bytes and numbers")
        with self.operation(), self.turn(None if keys is None else checked_keys(keys), is_write=True) as turn, self._writing(turn):
            requests = yield from self.begin(turn)
            try:
                replies = yield from requests.send_unrepeatable(commands)
            finally:
                if keys is None:
                    self.memory.drop_all()
            return [checked(reply, command[0]) for command, reply in zip(commands, replies)]

    def close(self) -> Steps[None]:
        with self.memory.lock:
            is_first = not self.is_closed
            self.is_closed = True
            self.memory.drop_all()
            if not self._operations:
                self._is_drained.set()
        try:
            yield Wait(self.options.timeout + self.patience, self._is_drained)
        finally:
            self.stop.set()
        if is_first and self._unfinished_writes:
            raise UncertainError(f"{self._unfinished_writes} write(s) that were under way at close() have not succeeded")

    def join_threads(self) -> None:
        for thread in (self.follower, self._reporter):
            if thread.is_alive():
                thread.join(MAX_JOIN)

    @contextmanager
    def operation(self) -> Iterator[None]:
        """Accepts a call, which `close` then waits for."""
        with self.memory.lock:
            if self.is_closed:
                raise ClosedError("the near cache is closed")
            if self.follower.ident is None:
                self.follower.start()
                self._reporter.start()
            self._operations += 1
        try:
            yield
        finally:
            with self.memory.lock:
                self._operations -= 1
                if self.is_closed and not self._operations:
                    self._is_drained.set()

    @contextmanager
    def turn(self, keys: Sequence[str] | None, *, is_write: bool = False) -> Iterator[Turn]:
        """With None, the turn follows all that are under way."""
        with self.memory.lock:
            turn = Turn(dict.fromkeys(self._turns.queues if keys is None else keys), is_write, clock())
            self._turns.join(turn)
        try:
            yield turn
        finally:
            with self.memory.lock:
                self._turns.leave(turn)

    def begin(self, turn: Turn, *, has_fallback: bool = False, is_hurried: bool = False) -> Steps[Requests]:
        """Waits for the first subscription, and for the turn."""
        if not self.follower.has_tried.done():
            yield Wait(self.options.timeout / 2, self.follower.has_tried)
        if refusal := self.follower.refusal:
            raise ConfigurationError(refusal)
        if has_fallback and self.follower.is_cluster_down:
            raise UnavailableError("the cluster is down")
        deadline = turn.called + (self.patience if is_hurried else self.options.timeout)
        if turn.blockers:
            yield Wait(deadline - clock(), turn.is_due)
        if turn.blockers:
            raise UnavailableError("the cluster has not answered the earlier calls for this key in time")
        return Requests(self._nodes, deadline, self.patience, may_retry=not self.follower.is_cluster_down)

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

    def fetch(self, requests: Requests, keys: list[str]) -> Steps[dict[str, Entry]]:
        """The caller has the keys' turn. STATUS tells which changes the replies include, so that a late push drops nothing."""
        entries = {}
        for batch in groups(keys, KEYS_PER_REQUEST):
            marks = [self.memory.mark(key) for key in batch]
            try:
                reads = [(command, key) for key in batch for command in ("VERSION", "GET", "PTTL")]
                status, *replies = yield from requests.send([("INVALIDATIONS", "STATUS"), *reads])
                logs = [dict(groups(fields, 2)) for fields in checked(status, "INVALIDATIONS")[1::2]]
                heads = {log[b"lineage"]: log[b"head"] for log in logs}
                for mark, reply in zip(marks, groups(replies, 3)):
                    entries[mark.key] = self._keep(mark, reply, heads, requests.sent)
            finally:
                for mark in marks:
                    self.memory.unmark(mark)
        return entries

    def read_back(self, keys: list[str]) -> Steps[None]:
        """Only a fetch makes an entry. After a write it lets the next read hit, and gives stale serving its value."""
        requests = Requests(self._nodes, clock() + self.patience, self.patience, may_retry=False)
        with suppress(NearCacheError):
            yield from self.fetch(requests, [key for key in keys if self.options.max_entries and self._may_keep(key)])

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

    def _write(self, writes: list[Write]) -> Steps[None]:
        with self.operation(), self.turn([write.key for write in writes], is_write=True) as turn:
            with self._writing(turn):
                requests = yield from self.begin(turn)
                yield from write_all(requests, writes)
            yield from self.read_back([write.key for write in writes if write.data is not None])

    @contextmanager
    def _writing(self, turn: Turn) -> Iterator[None]:
        """Drops the keys at the call, so that later reads queue up, and at the end, for the loads that earlier turns have begun."""
        is_done = False
        with self.memory.lock:
            self.memory.drop(turn.keys)
            self._unfinished_writes += 1
        try:
            yield
            is_done = True
        finally:
            with self.memory.lock:
                self.memory.drop(turn.keys, is_own_write=True)
                self._turns.end_write(turn)
                if is_done or not self.is_closed:
                    self._unfinished_writes -= 1


def is_command(words: object) -> bool:
    if not isinstance(words, list | tuple) or not words:
        return False
    return all(isinstance(word, str | bytes | int | float) and not isinstance(word, bool) for word in words)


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
