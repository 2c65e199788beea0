"""A signal handler may raise anywhere in a call. Each test raises at one place after another, and checks the cache from another thread.

The places are the lines of the package. --long adds, once for all tests, its instructions and the lines of all that it calls.
"""

import asyncio
import gc
import itertools
import queue
import signal
import sys
import threading
import time
from functools import partial
from pathlib import Path
from typing import ClassVar

import pytest
import slotcast_near_cache
from balancer import Balancer
from slotcast_near_cache import AsyncNearCache, NearCache, NearCacheError
from slotcast_near_cache._memory import ENTRY_BYTES

from fixtures import IS_LONG, PATIENCE, Case, eventually, shared_node, url

PACKAGE = str(Path(slotcast_near_cache.__file__).parent)
OPTIONS = {"timeout": 10 * PATIENCE, "load_timeout": 10 * PATIENCE, "max_staleness": 10 * PATIENCE}
# The state of the event loop, `threading` and `logging` is the host's. An exception in a finalizer is only printed.
FOREIGN = ("/asyncio/", "/logging/", "/threading.py", "/selectors.py", "/_weakrefset.py", "/weakref.py", __file__)


class Interrupt(BaseException):
    """Like KeyboardInterrupt, or gunicorn's SystemExit."""


class TimeLimitError(Exception):
    """Like Celery's SoftTimeLimitExceeded."""


class Injector:
    """Raises the first time that a call reaches a place which no earlier call has reached as often."""

    _finer_places: ClassVar[set] = set()

    def __init__(self, kinds=(Interrupt, TimeLimitError)):
        self._lines = set()
        # Their tracebacks keep the interrupted frames alive, as an error reporter would.
        self.raised = []
        self._kinds = itertools.cycle(kinds)

    def interrupts(self, call):
        count = len(self.raised)
        self._visits = {}
        # A finalizer that the collector runs is no part of the call.
        gc.disable()
        sys.settrace(self._trace)
        try:
            call()
        except (Interrupt, TimeLimitError, NearCacheError):
            pass
        finally:
            sys.settrace(None)
            gc.enable()
        return len(self.raised) > count

    def _trace(self, frame, event, _):
        code = frame.f_code
        is_ours = code.co_filename.startswith(PACKAGE)
        if not is_ours and (not IS_LONG or code.co_name == "__del__" or any(part in code.co_filename for part in FOREIGN)):
            return None
        frame.f_trace_opcodes = IS_LONG and is_ours
        if event in ("line", "opcode"):
            place = (id(code), frame.f_lasti, event)
            visit = self._visits[place] = self._visits.get(place, 0) + 1
            tried = self._lines if is_ours and event == "line" else self._finer_places
            if visit <= (2 if IS_LONG and is_ours else 1) and (place, visit) not in tried:
                tried.add((place, visit))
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
        # A call that is stuck would hold up the report of this failure.
        self.addCleanup(cache._engine._operations.clear)

        def prepare(key):
            if is_held:
                cache.set(key, 1)
            return cache

        self.each_place(prepare, call, self.check_works)

    @pytest.mark.long
    def test_a_miss(self):
        self.check_call(lambda cache, key: cache.get_many([key, key + "absent"]))

    def test_a_real_signals_timeout_error_is_not_taken_for_the_nodes(self):
        def raise_timeout(*_):
            raise TimeoutError("the request's time is up")

        def interrupt(chunk):
            if b"\nGET\r" in chunk and not balancer.trapped:
                signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
                return "swallow"
            return None

        balancer = self.entered(Balancer(self.port))
        balancer.on_request = interrupt
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, raise_timeout))
        cache = self.cache(balancer.url)
        self.assertRaisesRegex(TimeoutError, "time is up", cache.get, self.key)
        self.check_works(cache, self.key)

    def test_a_load(self):
        self.check_call(lambda cache, key: cache.get_or_load(key, lambda: 1), is_held=False)

    @pytest.mark.long
    def test_a_load_that_fails(self):
        def call(cache, key):
            try:
                cache.get_or_load(key, lambda: 1 / 0)
            except ZeroDivisionError:
                pass

        self.check_call(call, is_held=False)

    def test_a_set(self):
        self.check_call(lambda cache, key: cache.set(key, 2))

    def test_a_delete(self):
        self.check_call(lambda cache, key: cache.delete(key))

    @pytest.mark.long
    def test_a_refused_command(self):
        self.check_call(lambda cache, key: cache.execute([("INCR", key), ("LPOP", key)], keys=None))

    @pytest.mark.long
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
        started = [thread for thread in set(threading.enumerate()) - before if "slotcast" in thread.name]
        eventually("the threads end", lambda: not any(thread.is_alive() for thread in started))

    @pytest.mark.long
    def test_a_set_that_takes_the_place_of_another_threads(self):
        cache = self.cache(**OPTIONS)
        engine = cache._engine

        def prepare(key):
            blocker = engine.run(cache._writes.delete_many, [key])
            next(blocker)
            self.addCleanup(blocker.close)
            earlier = self.threads.submit(cache.set, key, "earlier")
            while len(engine._turns.queues[key].turns) < 2 and not earlier.done():
                time.sleep(0.001)
            [turn] = list(engine._turns.queues[key].turns)[1:]
            # The blocker leaves once the later set has taken this one's place, or has been interrupted.
            may_leave = queue.SimpleQueue()
            turn.is_due.waiters.append(partial(may_leave.put, None))
            return may_leave, self.threads.submit(lambda: (may_leave.get(timeout=PATIENCE), blocker.close())), earlier

        def check(subject, key):
            may_leave, leaving, earlier = subject
            may_leave.put(None)
            leaving.result()
            earlier.result()
            self.assertIn(cache.get(key), ("earlier", "later"))
            self.check_works(cache, key)

        self.wait_near(cache, self.key, None)
        self.each_place(prepare, lambda _, key: cache.set(key, "later"), check)

    @pytest.mark.long
    @pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
    def test_an_event_loop(self):
        cache = AsyncNearCache(url(self.port), **OPTIONS)
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)
        self.addCleanup(loop.close)

        async def calls(key):
            await cache.get_or_load(key, lambda: 1)
            await asyncio.gather(cache.set(key, 2), cache.get(key))

        async def check(key, others):
            await asyncio.gather(*others, return_exceptions=True)
            await cache.set(key, 3)
            self.assertEqual(await cache.get(key), 3)
            self.check_at_rest(cache)

        def run_check(_, key):
            loop.run_until_complete(asyncio.wait_for(check(key, asyncio.all_tasks(loop)), PATIENCE / 2))

        run_check(None, self.key)
        self.each_place(lambda _: None, lambda _, key: loop.run_until_complete(calls(key)), run_check)
        loop.run_until_complete(cache.close())
