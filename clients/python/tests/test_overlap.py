"""Concurrent writes of one key share their round trips, and stay ordered and fenced."""

import asyncio
import threading
from unittest import mock

from balancer import Balancer
from slotcast_near_cache import AsyncNearCache, RefusedError, UncertainError

from fixtures import PATIENCE, Blocking, Case, eventually


class Overlap(Case):
    def setUp(self):
        super().setUp()
        self.balancer = self.entered(Balancer(self.port))
        self.opened = threading.Event()
        self.addCleanup(self.opened.set)

    def hold(self, word):
        self.balancer.on_request = lambda chunk: word in chunk and self.opened.wait(PATIENCE)

    def start(self, cache, method, *arguments, **options):
        """Returns once the call has taken its place."""
        turns = cache._engine._turns
        with mock.patch.object(turns, "join", wraps=turns.join) as join:
            result = self.threads.submit(method, *arguments, **options)
            eventually("the call has begun", lambda: join.called)
            with cache._memory.lock:
                return result

    def blocked_cache(self, **options):
        """Its first set is under way until `opened` is set."""
        cache = self.cache(self.balancer.url, timeout=10 * PATIENCE, **options)
        self.hold(b"IFVERSION")
        self.threads.submit(cache.set, self.key, "first")
        eventually("the first set is sent", lambda: self.balancer.count("IFVERSION"))
        return cache

    def test_commands_of_threads_are_under_way_together(self):
        cache = self.cache(self.balancer.url)
        self.hold(b"INCR")
        calls = [self.threads.submit(cache.execute, [("INCR", self.key)], keys=[self.key]) for _ in range(10)]
        eventually("all are sent", lambda: self.balancer.count("INCR") == 10)
        self.opened.set()
        self.assertEqual(sorted(call.result()[0] for call in calls), list(range(1, 11)))
        self.assertEqual(cache.get(self.key), 10)

    def test_of_the_sets_that_wait_only_the_last_is_sent(self):
        cache = self.blocked_cache()
        calls = [self.start(cache, cache.set_many, {self.key: number, f"{self.key}{number}": number}) for number in range(10)]
        self.assertFalse(any(call.done() for call in calls))
        self.opened.set()
        for number, call in enumerate(calls):
            call.result()
            self.assertEqual(cache.get_many([self.key, f"{self.key}{number}"]), [9, number])
        self.assertEqual((self.balancer.count("IFVERSION"), self.balancer.count("EVAL")), (2 + 10, 0))

    def test_one_of_the_deletes_that_wait_finds_the_key(self):
        cache = self.blocked_cache()
        deletes = [self.start(cache, cache.delete, self.key) for _ in range(5)]
        self.opened.set()
        self.assertEqual(sum(call.result() for call in deletes), 1)
        self.assertEqual((self.other.exists(self.key), self.balancer.count("VERSION")), (0, 2))

    def test_a_set_whose_successor_is_refused_is_sent_after_all(self):
        cache = self.blocked_cache()
        earlier = self.start(cache, cache.set, self.key, "earlier")
        refused = self.start(cache, cache.set, self.key, "refused", ttl=1e30)
        self.opened.set()
        self.assertRaises(RefusedError, refused.result)
        earlier.result()
        self.assertEqual(self.other.get(self.key), b'"earlier"')

    def test_a_fetch_that_a_write_overtakes_is_not_kept(self):
        cache = self.cache(self.balancer.url, timeout=10 * PATIENCE)
        self.other.set(self.key, 1)
        self.wait_heard(cache, self.key)
        self.balancer.holds_pushes = True
        keep = cache._engine._keep
        has_fetched = threading.Event()

        def late_keep(*arguments):
            has_fetched.set()
            self.opened.wait(PATIENCE)
            return keep(*arguments)

        with mock.patch.object(cache._engine, "_keep", late_keep):
            read = self.threads.submit(cache.get, self.key)
            self.assertTrue(has_fetched.wait(PATIENCE))
            cache.execute([("INCR", self.key)], keys=[self.key])
            self.assertFalse(read.done())
            self.opened.set()
            self.assertEqual((read.result(), cache.get(self.key)), (1, 2))

    def test_every_thread_reads_its_own_writes_and_never_goes_back(self):
        cache = self.cache()

        def count(_):
            seen = 0
            for _ in range(25):
                [total] = cache.execute([("INCR", self.key)], keys=[self.key])
                self.assertGreater(total, seen)
                seen = cache.get(self.key)
                self.assertGreaterEqual(seen, total)

        list(self.threads.map(count, range(8)))
        self.assertEqual(cache.get(self.key), 200)

    def test_tasks_merge_only_the_sets_that_no_read_separates(self):
        async def burst():
            async with AsyncNearCache(self.balancer.url, timeout=PATIENCE, max_staleness=2 * PATIENCE) as cache:
                await cache.get(self.key)
                calls = [cache.set(self.key, number) for number in range(10)]
                calls += [cache.get(self.key), cache.set(self.key, 10), cache.delete(self.key), cache.delete(self.key)]
                return await asyncio.gather(*calls)

        self.assertEqual(asyncio.run(burst())[10:], [9, None, True, False])
        self.assertEqual(self.balancer.count("PX"), 2)


class Pings(Case):
    def setUp(self):
        super().setUp()
        self.balancer = self.entered(Balancer(self.port))

    def increment(self, cache):
        return cache.execute([("INCR", self.key)], keys=[self.key])[0]

    def test_a_connection_that_has_just_answered_is_not_pinged_unless_it_has_ended(self):
        self.entered(mock.patch("slotcast_near_cache._pools.MAX_PROOF_AGE", PATIENCE))
        cache = self.cache(self.balancer.url)
        cache.get(self.key)
        self.assertEqual(([self.increment(cache) for _ in range(3)], self.balancer.count("PING")), ([1, 2, 3], 0))
        self.balancer.cut()
        eventually("the connections have ended", lambda: not self.balancer.links)
        self.balancer.mend()
        self.assertEqual(self.increment(cache), 4)
        self.balancer.on_request = lambda chunk: b"INCR" in chunk and "lose"
        self.assertRaises(UncertainError, self.increment, cache)

    def test_an_older_one_is_so_that_a_silent_node_gets_no_command(self):
        self.entered(mock.patch("slotcast_near_cache._pools.MAX_PROOF_AGE", 0))
        cache = self.cache(self.balancer.url, timeout=5)
        cache.get(self.key)
        self.balancer.on_request = lambda chunk: b"PING" in chunk and not self.balancer.trapped and "swallow"
        self.assertEqual((self.increment(cache), len(self.balancer.trapped), self.balancer.count("INCR")), (1, 1, 1))


class AsyncioPings(Pings):
    kind = Blocking
