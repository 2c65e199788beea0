"""One writer beside the caches, and the callers of each cache."""

import asyncio
import inspect
import itertools
import random
import time
from contextlib import suppress

from history import Checker
from slotcast_near_cache import FOREVER, AsyncNearCache, NearCache, UnavailableError

from proxy import spawn
from resp import Connection, ReplyError

KINDS = {"threads": NearCache, "asyncio": AsyncNearCache}
# These change all the time, so that fetches race with invalidations.
HOT = [f"hot:{number}" for number in range(3)]
# These change in turn, further apart than the bound, so that no later invalidation makes up for a lost one.
SLOW = [f"slow:{number}" for number in range(120)]
# Loaders read these from a source, and the writer deletes them after it has changed that.
LOADED = [f"loaded:{number}" for number in range(20)]
# The fault "overtaken replies" writes these.
RACED = [f"raced:{number}" for number in range(5)]
# Each cache writes one of these.
OWN = [f"own:{kind}" for kind in KINDS]
# These never change and are not fetched during a fault, so an entry that was dropped is still missing afterwards.
UNCHANGED = [f"unchanged:{number}" for number in range(150)]
CHANGING = HOT + SLOW + RACED + OWN

PAUSE = 0.03
READERS = 3
READS_PER_PAUSE = 40
WRITER_TIMEOUT = 1


class Writer:
    """Uses INCR and DEL, which cannot lower a value even if they land late."""

    def __init__(self, ports, history):
        self.writes = 0
        self.source = dict.fromkeys(LOADED, 0)
        self._ports = itertools.cycle(ports)
        self._keys = itertools.cycle(SLOW + LOADED)
        self._history = history

    def run(self, stop):
        while not stop.wait(PAUSE):
            with suppress(OSError, ReplyError), Connection(next(self._ports), timeout=WRITER_TIMEOUT) as connection:
                while not stop.wait(PAUSE):
                    self._write(connection, next(self._keys))
                    self._write(connection, random.choice(HOT))

    def _write(self, connection, key):
        if key in self.source:
            self.source[key] += 1
            value = self.source[key]
            connection.call("DEL", key)
        else:
            value = connection.call("INCR", key)
        self._history.acknowledge(key, value, time.monotonic())
        self.writes += 1


async def outcome(result):
    return await result if inspect.isawaitable(result) else result


class Application:
    """A cache and its callers, which are coroutines for both kinds: with a NearCache each has a thread and an event loop to itself."""

    def __init__(self, kind, addresses, history, source, options):
        self.kind = kind
        self.cache = KINDS[kind](addresses, **options)
        self.checker = Checker(history)
        self._source = source
        self._callers = [self._peek, self._write, *[self._read] * READERS]
        self._loops = [asyncio.new_event_loop() for _ in range(len(self._callers) if kind == "threads" else 1)]
        self._threads = [spawn(loop.run_forever) for loop in self._loops]

    def start(self, stop):
        """Returns a future for each caller."""
        return [asyncio.run_coroutine_threadsafe(caller(stop), loop) for caller, loop in zip(self._callers, itertools.cycle(self._loops))]

    def fill(self, keys):
        """Reads the keys, and says whether all are hits now."""
        self._call(self.cache.get_many, keys)
        return all(map(self.cache.peek, keys))

    def check_entries(self):
        for key in CHANGING:
            floor = self.checker.floors[key]
            began = time.monotonic()
            if read := self.cache.peek(key):
                self.checker.on_value(key, read.value, began, floor)

    def close(self):
        self._call(self.cache.close)
        for loop, thread in zip(self._loops, self._threads):
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def _call(self, method, *arguments):
        async def call():
            await outcome(method(*arguments))

        asyncio.run_coroutine_threadsafe(call(), self._loops[0]).result()

    async def _peek(self, stop):
        """Sees what a read would hit, also while all readers wait for a node. These looks are checked, but not counted as reads."""
        while not stop.is_set():
            self.check_entries()
            await asyncio.sleep(PAUSE)

    async def _write(self, stop):
        key = f"own:{self.kind}"
        while not stop.is_set():
            value = time.monotonic_ns()
            with suppress(UnavailableError):
                await outcome(self.cache.set(key, value, ttl=FOREVER))
                self.checker.on_own_write(key, value, time.monotonic())
            await self._check([key])
            await asyncio.sleep(5 * PAUSE)

    async def _read(self, stop):
        while not stop.is_set():
            for key in random.sample(CHANGING + LOADED, READS_PER_PAUSE):
                await self._check([key])
            await self._check(random.sample(CHANGING, 4))
            await asyncio.sleep(PAUSE)

    async def _check(self, keys):
        # A loader may see the source before the writer's DEL, and a later read the cluster's older value.
        floors = [0 if key in self._source else self.checker.floors[key] for key in keys]
        began = time.monotonic()
        try:
            values = await self._values(keys)
        except UnavailableError as error:
            self.checker.tally.find("failed", f"{keys} after {time.monotonic() - began:.1f} s: {error}")
            return
        self.checker.count_read()
        for key, value, floor in zip(keys, values, floors, strict=True):
            self.checker.on_value(key, value, began, floor)

    async def _values(self, keys):
        if len(keys) > 1:
            return await outcome(self.cache.get_many(keys))
        [key] = keys
        if key in self._source:
            return [await outcome(self.cache.get_or_load(key, lambda: self._source[key]))]
        return [await outcome(self.cache.get(key))]
