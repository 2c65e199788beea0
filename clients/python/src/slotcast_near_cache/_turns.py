"""The order of one key's fetches and writes. The caller holds the memory's lock.

An operation joins the queues of all its keys at once, so two operations never wait for each other.

- A read waits for all earlier turns, so a key has one fetch at a time.
- Tasks wait for all earlier turns too: an event loop's calls keep their order.
- A thread has one call at a time, so its write need not wait for reads, nor its commands for other commands. Only a fenced write runs
  beside no other write, which would change the version that it names.
- A fenced write that still waits when the next one is called is not sent. It has succeeded once that successor has overwritten it.

`leave` also undoes a `join` or a `leave` that was interrupted.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from ._errors import NearCacheError
from ._fence import Write
from ._memory import Entry
from ._steps import Signal


@dataclass(eq=False, slots=True)
class Turn:
    keys: Collection[str]
    called: float
    # Until the write has ended. The turn then goes on as a read.
    is_write: bool = False
    # Empty for reads and for other commands.
    fenced: dict[str, Write] = field(default_factory=dict)
    is_due: Signal = field(default_factory=Signal)
    is_started: bool = False
    successors: dict[str, Turn] = field(default_factory=dict)
    predecessors: list[Turn] = field(default_factory=list)
    # The call of the oldest write that it stands for.
    oldest_call: float | None = None
    write_is_over: Signal = field(default_factory=Signal)
    has_written: bool = False
    error: NearCacheError | None = None


@dataclass(slots=True)
class Queue:
    turns: OrderedDict[Turn, None] = field(default_factory=OrderedDict)
    writes: dict[Turn, None] = field(default_factory=dict)
    # The last fetch since the last write. It answers the reads that were called before it began, even if it could not be kept.
    fetched: Entry | None = None


class Turns:
    def __init__(self, is_ordered: bool, merge_window: float) -> None:
        self.queues: dict[str, Queue] = {}
        self.is_ordered = is_ordered
        # A write waits for successors that are called within so many seconds. Otherwise a stream of them could starve it.
        self._merge_window = merge_window

    def join(self, turn: Turn) -> None:
        for key in turn.keys:
            queue = self.queues.get(key) or self.queues.setdefault(key, Queue())
            replaceable = self._replaceable(queue) if turn.fenced else []
            queue.turns[turn] = None
            if turn.is_write:
                queue.writes[turn] = None
            for earlier in replaceable:
                self._replace(earlier, turn, key)
        self._wake([turn, *turn.predecessors])
        if turn.predecessors:
            self._wake_queues(turn.keys)

    def end_write(self, turn: Turn) -> None:
        for key in turn.keys:
            if queue := self.queues.get(key):
                queue.writes.pop(turn, None)
                queue.fetched = None
        self._wake_queues(turn.keys)
        turn.write_is_over.set()
        turn.is_write = False

    def leave(self, turn: Turn) -> None:
        for key in turn.keys:
            if queue := self.queues.get(key):
                queue.turns.pop(turn, None)
                if not queue.turns:
                    del self.queues[key]
        self._wake(turn.predecessors)
        turn.predecessors.clear()
        self._wake_queues(turn.keys)

    def is_first(self, turn: Turn, key: str) -> bool:
        queue = self.queues.get(key)
        return queue is not None and next(iter(queue.turns), None) is turn

    def _replaceable(self, queue: Queue) -> list[Turn]:
        """In an event loop, a turn between two writes must see the first."""
        if not self.is_ordered:
            return list(queue.writes)
        return [next(reversed(queue.turns))] if queue.turns else []

    def _replace(self, earlier: Turn, later: Turn, key: str) -> None:
        old = earlier.fenced.get(key)
        new = later.fenced[key]
        oldest_call = earlier.oldest_call or earlier.called
        if not old or earlier.is_started or not earlier.is_write or not earlier.called <= later.called < oldest_call + self._merge_window:
            return
        # A delete says whether the key existed. Among threads it counts as following a later delete; tasks have their order.
        if old.data is None and (new.data is not None or self.is_ordered):
            return
        later.predecessors.append(earlier)
        later.oldest_call = min(oldest_call, later.oldest_call or later.called)
        new.has_removed |= old.data is not None or old.has_removed
        earlier.successors[key] = later
        self.queues[key].writes.pop(earlier, None)
        self.queues[key].turns.pop(earlier, None)

    def _wake_queues(self, keys: Iterable[str]) -> None:
        turns: dict[Turn, None] = {}
        for key in keys:
            if (queue := self.queues.get(key)) and queue.turns:
                turns[next(iter(queue.turns))] = None
                if not self.is_ordered:
                    turns |= queue.writes
        self._wake(turns)

    def _wake(self, turns: Iterable[Turn]) -> None:
        for turn in dict.fromkeys(turns):
            if not turn.is_started and all(key in turn.successors or self._is_due(turn, key) for key in turn.keys):
                turn.is_due.set()

    def _is_due(self, turn: Turn, key: str) -> bool:
        if self.is_ordered or not turn.is_write:
            return self.is_first(turn, key)
        for earlier in self.queues[key].writes if key in self.queues else ():
            if earlier is turn:
                return True
            if earlier.fenced or turn.fenced:
                return False
        return False
