"""A signal handler may raise anywhere in a call. Each test raises at one place after another, and checks the cache from another thread.

The places are the lines of the package. With --long they are its instructions, and the lines of all that it calls.
"""

import asyncio
import itertools
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest
import slotcast_near_cache
from slotcast_near_cache import AsyncNearCache, NearCache, NearCacheError
from slotcast_near_cache._memory import ENTRY_BYTES

from fixtures import IS_LONG, PATIENCE, Case, eventually, shared_node, url

PACKAGE = str(Path(slotcast_near_cache.__file__).parent)
OPTIONS = {"timeout": 10 * PATIENCE, "load_timeout": 10 * PATIENCE, "max_staleness": 10 * PATIENCE}
# The event loop's own state and the handlers of `logging` are the host's. An exception in a finalizer is only printed.
FOREIGN = ("/asyncio/", "/logging/", "/selectors.py", "/_weakrefset.py", "/weakref.py", __file__)


class Interrupt(BaseException):
    """Like KeyboardInterrupt, or gunicorn's SystemExit."""


class TimeLimitError(Exception):
    """Like Celery's SoftTimeLimitExceeded."""


class Injector:
    """Raises the first time that a call reaches a place which no earlier call has reached as often."""

    def __init__(self, kinds=(Interrupt, TimeLimitError)):
        self.places = set()
        # Their tracebacks keep the interrupted frames alive, as an error reporter would.
        self.raised = []
        self._kinds = itertools.cycle(kinds)

    def interrupts(self, call):
        count = len(self.raised)
        self._visits = {}
        sys.settrace(self._trace)
        try:
            with suppress(Interrupt, TimeLimitError, NearCacheError):
                call()
        finally:
            sys.settrace(None)
        return len(self.raised) > count

    def _trace(self, frame, event, _):
        code = frame.f_code
        is_ours = code.co_filename.startswith(PACKAGE)
        if not is_ours and (not IS_LONG or code.co_name == "__del__" or any(part in code.co_filename for part in FOREIGN)):
            return None
        frame.f_trace_opcodes = IS_LONG and is_ours
        if event in ("line", "opcode"):
            place = (code, frame.f_lasti)
            visit = self._visits[place] = self._visits.get(place, 0) + 1
            if visit <= (3 if IS_LONG and is_ours else 1) and (place, visit) not in self.places:
                self.places.add((place, visit))
                self.raised.append(next(self._kinds)(f"{code.co_filename}:{frame.f_lineno}, instruction {frame.f_lasti}"))
                raise self.raised[-1]
        return self._trace


class Signals(Case):
    def server_port(self):
        return shared_node().port

    def check_at_rest(self, cache):
        engine = cache._engine
        memory = engine.memory
        self.assertEqual((engine._operations, engine._turns.queues, memory._marks, cache._loads._running), (set(), {}, {}, {}))
        with memory.lock:
            self.assertEqual(cache.stats().bytes, sum(entry.size for entry in memory._entries.values()))

    def check_works(self, cache, key):
        self.check_at_rest(cache)
        self.assertEqual(cache.execute([("SET", key + "!", 5), ("ECHO", key)], keys=[key + "!"]), [b"OK", key.encode()])
        self.assertEqual(cache.get(key + "!"), 5)

    def each_place(self, prepare, call, check, at_least=100):
        injector = Injector()
        for number in itertools.count():
            key = f"{self.key}:{number}"
            subject = prepare(key)
            if not injector.interrupts(lambda subject=subject, key=key: call(subject, key)):
                break
            try:
                self.threads.submit(check, subject, key).result(PATIENCE)
            except BaseException as error:
                raise AssertionError(f"after an exception at {injector.raised[-1]}") from error
        self.assertGreater(number, at_least)

    def check_call(self, call, is_held=True):
        cache = self.cache(max_entries=3, max_bytes=10 * ENTRY_BYTES, **OPTIONS)

        def prepare(key):
            if is_held:
                cache.set(key, 1)
            return cache

        self.each_place(prepare, call, self.check_works)

    def test_a_miss(self):
        self.check_call(lambda cache, key: cache.get_many([key, key + "absent"]))

    def test_a_load(self):
        self.check_call(lambda cache, key: cache.get_or_load(key, lambda: 1), is_held=False)

    def test_a_load_that_fails(self):
        def call(cache, key):
            with suppress(ZeroDivisionError):
                cache.get_or_load(key, lambda: 1 / 0)

        self.check_call(call, is_held=False)

    def test_a_set(self):
        self.check_call(lambda cache, key: cache.set(key, 2))

    def test_a_delete(self):
        self.check_call(lambda cache, key: cache.delete(key))

    def test_a_refused_command(self):
        self.check_call(lambda cache, key: cache.execute([("INCR", key), ("LPOP", key)], keys=None))

    def test_a_first_call_and_closing(self):
        def call(cache, key):
            cache.get(key)
            cache.close()

        def check(cache, key):
            if not cache._engine.is_closed:
                self.check_works(cache, key)
                self.wait_near(cache, key, None)
            cache.close()
            self.assertIsNone(cache.peek(key))

        before = set(threading.enumerate())
        self.each_place(lambda _: NearCache(url(self.port), **OPTIONS), call, check)
        if not IS_LONG:
            # With --long, `Thread.start` itself is interrupted, which can leave a thread that never runs.
            eventually("the threads end", lambda: not any("slotcast" in each.name for each in set(threading.enumerate()) - before))

    def test_a_set_that_takes_the_place_of_another_threads(self):
        cache = self.cache(**OPTIONS)
        engine = cache._engine

        def prepare(key):
            blocker = engine.run(cache._writes.delete_many, [key])
            next(blocker)
            earlier = self.threads.submit(cache.set, key, "earlier")
            while len(engine._turns.queues[key].turns) < 2 and not earlier.done():
                time.sleep(0.001)
            [turn] = list(engine._turns.queues[key].turns)[1:]
            turn.is_due.waiters.append(lambda: self.threads.submit(blocker.close))
            return blocker, earlier

        def check(subject, key):
            blocker, earlier = subject
            with suppress(ValueError):
                blocker.close()
            earlier.result()
            self.assertIn(cache.get(key), ("earlier", "later"))
            eventually("the blocker has left", lambda: not engine._operations)
            self.check_works(cache, key)

        self.wait_near(cache, self.key, None)
        self.each_place(prepare, lambda _, key: cache.set(key, "later"), check)

    @pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
    def test_an_event_loop(self):
        cache = AsyncNearCache(url(self.port), **OPTIONS)
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)
        self.addCleanup(loop.close)

        async def calls(key):
            await cache.get_or_load(key, lambda: 1)
            await asyncio.gather(cache.set(key, 2), cache.get(key))

        async def check(key):
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
            await cache.set(key, 3)
            self.assertEqual(await cache.get(key), 3)
            self.check_at_rest(cache)

        loop.run_until_complete(check(self.key))
        self.each_place(lambda _: loop.run_until_complete, lambda run, key: run(calls(key)), lambda run, key: run(check(key)))
        loop.run_until_complete(cache.close())
