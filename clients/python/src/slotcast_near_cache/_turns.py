"""The fetches and writes of one key take turns, in the order of their calls. The caller holds the memory's lock.

An operation joins the queues of all its keys at once, so two operations never wait for each other.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field

from ._memory import Entry
from ._steps import Signal


@dataclass(eq=False)
class Turn:
    keys: Collection[str]
    is_write: bool
    called: float
    # In how many queues it is not the first.
    blockers: int = 0
    is_due: Signal = field(default_factory=Signal)


@dataclass
class Queue:
    turns: deque[Turn] = field(default_factory=deque)
    writes: int = 0
    # The last fetch since the last write. It answers the reads that were called before it began, even if it could not be kept.
    fetched: Entry | None = None


class Turns:
    def __init__(self) -> None:
        self.queues: dict[str, Queue] = {}

    def join(self, turn: Turn) -> None:
        for key in turn.keys:
            queue = self.queues.setdefault(key, Queue())
            turn.blockers += bool(queue.turns)
            queue.turns.append(turn)
            queue.writes += turn.is_write

    def end_write(self, turn: Turn) -> None:
        """The turn goes on as a read."""
        turn.is_write = False
        for key in turn.keys:
            self.queues[key].writes -= 1
            self.queues[key].fetched = None

    def leave(self, turn: Turn) -> None:
        if turn.is_write:
            self.end_write(turn)
        for key in turn.keys:
            turns = self.queues[key].turns
            was_first = turns[0] is turn
            turns.remove(turn)
            if not turns:
                del self.queues[key]
            elif was_first:
                turns[0].blockers -= 1
                if not turns[0].blockers:
                    turns[0].is_due.set()
