"""The check. Every key holds a number that only rises, so a value says which writes a read has missed."""

import bisect
import threading
from collections import Counter, defaultdict
from dataclasses import dataclass, field

# The caches' default max_staleness, in seconds. The check grants nothing on top of it.
BOUND = 2.0


class History:
    """The acknowledged writes. Each key has one writer, so its list is sorted by value and by time."""

    def __init__(self):
        self._writes = defaultdict(list)

    def acknowledge(self, key, value, now):
        self._writes[key].append((value, now))

    def age(self, key, value, now):
        """For how long `value` has been replaced."""
        writes = self._writes[key]
        later = bisect.bisect_right(writes, value, key=lambda write: write[0])
        return max([0] + [now - time for newer, time in writes[later : later + 1] if newer > value])


@dataclass
class Tally:
    """What one cache did during one fault."""

    reads: int = 0
    greatest_age: float = 0
    findings: Counter = field(default_factory=Counter)
    examples: dict = field(default_factory=dict)

    def find(self, kind, example):
        self.findings[kind] += 1
        self.examples.setdefault(kind, example)


class Checker:
    """Judges the reads of one cache. A key's floor is the highest value that any finished call of that cache has read or written."""

    def __init__(self, history):
        self.tally = Tally()
        self.floors = Counter()
        self._history = history
        self._lock = threading.Lock()

    def on_value(self, key, value, began, floor):
        """`floor` is the key's at `began`."""
        with self._lock:
            age = self._history.age(key, value, began)
            self.tally.greatest_age = max(self.tally.greatest_age, age)
            if age > BOUND:
                self.tally.find("stale", f"{key} = {value}, replaced {age:.3f} s earlier")
            if value < floor:
                self.tally.find("back", f"{key} = {value} after {floor}")
            self.floors[key] = max(self.floors[key], value)

    def on_own_write(self, key, value, now):
        with self._lock:
            self._history.acknowledge(key, value, now)
            self.floors[key] = max(self.floors[key], value)

    def count_read(self):
        with self._lock:
            self.tally.reads += 1
