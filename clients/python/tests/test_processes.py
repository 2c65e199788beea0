"""Forks, and a cache that nobody closes."""

import asyncio
import gc
import multiprocessing
import threading

from slotcast_near_cache import AsyncNearCache, NearCache

from fixtures import PATIENCE, Case, eventually, url


class Processes(Case):
    def in_child(self, check):
        child = multiprocessing.get_context("fork").Process(target=check)
        child.start()
        self.addCleanup(child.kill)
        child.join(PATIENCE)
        self.assertEqual(child.exitcode, 0)

    def test_a_child_starts_empty_even_during_a_load(self):
        def check():
            gc.collect()
            self.assertIsNone(cache.peek(kept))
            self.assertEqual(cache.read(self.key, lambda: 2), (2, "loader"))
            self.wait_near(cache, kept, 1)
            self.other.set(kept, 2)
            self.wait_near(cache, kept, 2)
            cache.close()

        cache = self.cache(load_timeout=2 * PATIENCE)
        kept = self.key + "kept"
        cache.set(kept, 1)
        gate, result = self.start_load(cache, 1)
        self.in_child(check)
        gate.opened.set()
        self.assertEqual((result.result(), cache.get(self.key)), (1, 2))
        self.wait_near(cache, kept, 2)

    def test_a_child_of_a_running_event_loop(self):
        async def child():
            async with cache:
                self.assertEqual(await cache.read(self.key), (1, "cluster"))
                await cache.set(self.key + "child", 2)

        async def parent():
            async with cache:
                await cache.set(self.key, 1)
                self.in_child(lambda: asyncio.run(child()))
                self.assertEqual(await cache.get(self.key + "child"), 2)

        cache = AsyncNearCache(url(self.port))
        asyncio.run(parent())

    def test_the_threads_end_with_the_last_reference(self):
        before = set(threading.enumerate())
        cache = NearCache(url(self.port))
        cache.get(self.key)
        started = set(threading.enumerate()) - before
        self.assertEqual(len(started), 2)
        del cache
        eventually("they end", lambda: not any(thread.is_alive() for thread in started))
