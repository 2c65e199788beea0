"""A Django process with the manual's two aliases that reads one of its keys at a time. `workers` describes what it prints.

After the line `killed TIME`, by the monotonic clock, its reports also say how it has got over the loss of a node then.
"""

import argparse
import json
import select
import sys
import time

from django.conf import settings
from django.core.cache import caches
from slotcast_near_cache import NearCacheError
from slotcast_near_cache.django import SlotcastCache

# The default. A hit proves that its shard was confirmed at most so long ago.
MAX_STALENESS_S = 2.0
FILLED_WITHIN_S = 50
FILL_PAUSE_S = 0.02


def configure(options: argparse.Namespace) -> None:
    nodes = [f"redis://{address}" for address in options.addresses.split(",")]
    default = {"BACKEND": "slotcast_near_cache.django.SlotcastCache", "LOCATION": nodes, "KEY_PREFIX": options.prefix.removesuffix(":")}
    sessions = {**default, "OPTIONS": {"db": options.sessions_database, "max_entries": 0}}
    local = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "TIMEOUT": None}
    settings.configure(CACHES={"default": local, "sessions": local} if options.control else {"default": default, "sessions": sessions})


class Worker:
    def __init__(self, keys: list[str]) -> None:
        self.keys = keys
        self.cache = caches["default"]
        self.near = self.cache.near_cache if isinstance(self.cache, SlotcastCache) else None
        self.reads = 0
        # Hits of filling and checking, which are not among the reads.
        self.other_hits = 0
        self.generation = 0
        self.killed: float | None = None
        self.subscriptions = 0
        self.recovery: dict[str, float] = {}
        # Whatever an alias starts at its first use is to be running.
        caches["sessions"].get("session")
        if not self.near:
            self.cache.set_many(dict.fromkeys(keys, 0))
        else:
            self.fill()
        self.other_hits = self.near.stats().near if self.near else 0

    def fill(self) -> None:
        deadline = time.monotonic() + FILLED_WITHIN_S
        self.cache.get_many(self.keys)
        while not self.serves_all():
            if time.monotonic() > deadline:
                sys.exit("the near cache does not keep the keys")
            time.sleep(FILL_PAUSE_S)
            self.cache.get_many(self.keys)

    def serves_all(self) -> bool:
        assert self.near
        before = self.near.stats().near
        serves = all(self.near.peek(self.cache.make_key(key)) for key in self.keys)
        self.other_hits += self.near.stats().near - before
        return serves

    def read(self) -> None:
        self.watch()
        try:
            self.generation = max(self.generation, caches["default"].get(self.keys[self.reads % len(self.keys)], 0))
        except NearCacheError:
            if self.killed is None:
                raise
        self.reads += 1

    def on_killed(self, killed: float) -> None:
        self.killed = killed
        self.recovery = {"flushes": 0}

    def watch(self) -> None:
        """Uses only the public API. Nobody changes the keys meanwhile, so only a flush removes an entry."""
        if self.killed is None or not self.near:
            return
        elapsed = time.monotonic() - self.killed
        stats = self.near.stats()
        if stats.entries < len(self.keys):
            self.recovery["flushes"] = 1
        if stats.subscriptions > self.subscriptions:
            self.recovery.setdefault("resubscribed_s", elapsed)
        if elapsed > MAX_STALENESS_S and "confirmed_s" not in self.recovery and self.serves_all():
            self.recovery["confirmed_s"] = elapsed

    def report(self) -> dict[str, float]:
        if not self.near:
            return {"reads": self.reads, "hits": self.reads}
        stats = self.near.stats()
        if self.killed is None:
            # The driver asks just before it kills a node.
            self.subscriptions = stats.subscriptions
        counts = {"reads": self.reads, "hits": stats.near - self.other_hits, "changes": stats.invalidations, "flushes": 0}
        return {**counts, "generation": self.generation, **self.recovery}


def serve(worker: Worker, rate: float) -> None:
    """Only the main thread reads and reports, so all other threads are the library's."""
    due = time.monotonic()
    with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as commands:
        while True:
            if not select.select([commands], [], [], max(0, due - time.monotonic()) if rate else None)[0]:
                worker.read()
                due = max(due + 1 / rate, time.monotonic())
            elif not (words := commands.readline().split()):
                return
            elif words[0] == b"killed":
                worker.on_killed(float(words[1]))
            else:
                print(json.dumps(worker.report()), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("addresses", help="standalone ports, with commas between")
    parser.add_argument("prefix", help="KEY_PREFIX and a colon")
    parser.add_argument("rate", type=float, help="reads a second; 0: none after the first of each key")
    parser.add_argument("keys", type=int)
    parser.add_argument("sessions_database", type=int)
    parser.add_argument("--control", action="store_true", help="read a LocMemCache instead")
    options = parser.parse_args()
    configure(options)
    worker = Worker([f"k{number}" for number in range(options.keys)])
    print("ready", flush=True)
    serve(worker, options.rate)


if __name__ == "__main__":
    main()
