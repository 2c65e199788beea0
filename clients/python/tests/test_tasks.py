"""What only asyncio has: calls that are not awaited at once, cancellation, and several event loops."""

import asyncio
import functools
import gc
import warnings

from slotcast_near_cache import AsyncNearCache

from fixtures import PATIENCE, Case, url


def with_cache(test):
    async def run(self):
        # With the default bound, half a second's stall ends the first subscription, and readers join no load from before the next.
        async with AsyncNearCache(url(self.port), timeout=PATIENCE, max_staleness=2 * PATIENCE) as cache:
            await test(self, cache)

    return functools.wraps(test)(lambda self: asyncio.run(run(self)))


class Tasks(Case):
    @with_cache
    async def test_calls_take_effect_in_their_order(self, cache):
        key = self.key
        calls = [cache.get(key), cache.set(key, 1), cache.get(key), cache.delete(key), cache.get_many([key]), cache.set(key, 2)]
        self.assertEqual(await cache.get(key), 2)
        self.assertEqual([await call for call in calls], [None, None, 1, True, [None], None])
        self.assertEqual(await asyncio.gather(cache.delete(key), cache.get(key)), [True, None])

    @with_cache
    async def test_a_delete_stops_the_load_that_was_called_before_it(self, cache):
        await asyncio.gather(cache.get_or_load(self.key, lambda: 1), cache.delete(self.key))
        self.assertFalse(self.other.exists(self.key))

    @with_cache
    async def test_a_key_that_keeps_changing_has_one_load_at_a_time(self, cache):
        sources = [asyncio.Future() for _ in range(10)]
        unused = iter(sources)
        readers = []
        for _ in sources:
            readers.append(asyncio.create_task(cache.get_or_load(self.key, lambda: next(unused))))
            await cache.delete(self.key)
        loads_at_once = cache.stats().loads
        sources[0].set_result(0)
        while cache.stats().loads < 2:
            await cache.delete(self.key)
        await cache.delete(self.key)
        for number in range(1, 10):
            sources[number].set_result(number)
        self.assertEqual((loads_at_once, await asyncio.gather(*readers)), (1, [0] + [1] * 9))

    @with_cache
    async def test_cancelled_writes_are_finished_by_close(self, cache):
        tasks = [asyncio.create_task(cache.set(f"{self.key}{number % 50}", number)) for number in range(100)]
        for task in tasks:
            task.cancel()
        await cache.close()
        self.assertEqual([int(self.other.get(f"{self.key}{number}")) for number in range(50)], list(range(50, 100)))

    @with_cache
    async def test_a_load_outlives_its_first_reader(self, cache):
        source = asyncio.Future()
        with self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(cache.get_or_load(self.key, lambda: source), 0.05)
        second = cache.get_or_load(self.key, self.fail)
        source.set_result(1)
        self.assertEqual(await second, 1)

    @with_cache
    async def test_readers_share_a_failure_but_not_a_cancellation(self, cache):
        for end, expected in ((lambda source: source.set_exception(KeyError()), KeyError), (asyncio.Future.cancel, int)):
            source = asyncio.Future()
            readers = [cache.get_or_load(self.key, lambda source=source: source), cache.get_or_load(self.key, lambda: 1)]
            await cache.execute([("PING",)], keys=[self.key])
            end(source)
            self.assertIsInstance((await asyncio.gather(*readers, return_exceptions=True))[1], expected)

    @with_cache
    async def test_readers_share_a_fetch(self, cache):
        self.other.set(self.key, "[1]")
        async with AsyncNearCache(url(self.port), max_entries=0) as forgetful:
            for reader in (cache, forgetful):
                await reader.get(self.key + "other")
                values = await asyncio.gather(*(reader.get(self.key) for _ in range(50)))
                self.assertLessEqual(len({*map(id, values)}), 2)

    def test_a_cache_outlives_a_loop_that_ends_during_a_write(self):
        async def abandon():
            cache.set(self.key, 1).close()

        cache = AsyncNearCache(url(self.port))
        with warnings.catch_warnings():
            # The connections of a loop that has ended can only be left to the garbage collector.
            warnings.simplefilter("ignore", ResourceWarning)
            asyncio.run(abandon())
            asyncio.run(cache.set(self.key, 2))
            self.assertTrue(asyncio.run(cache.delete(self.key)))
            asyncio.run(cache.close())
            gc.collect()

    def test_a_loop_that_is_closed_with_its_tasks_blocks_no_key(self):
        async def abandon():
            cache.get(self.key).close()

        async def go_on():
            async with cache:
                await cache.set(self.key, 2)

        cache = AsyncNearCache(url(self.port), timeout=15)
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)
        loop.run_until_complete(abandon())
        loop.close()
        asyncio.run(go_on())
        self.assertEqual(self.other.get(self.key), b"2")

    @with_cache
    async def test_the_decorator(self, cache):
        calls = []

        @cache.cached(self.key)
        async def pair(number):
            calls.append(number)
            return number, number

        self.assertEqual(await asyncio.gather(pair(1), pair(number=1)), [[1, 1]] * 2)
        await cache.delete(pair.key(1))
        self.assertEqual((await pair(1), calls), ([1, 1], [1, 1]))
