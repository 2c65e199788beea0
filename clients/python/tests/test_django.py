"""What the Django backend does beyond the results of single calls, which test_django_parity.py compares with Django's own."""

import asyncio
import threading
import time

from backends import BackendCase
from balancer import Balancer
from django.core.cache import CacheHandler, CacheKeyWarning
from django.core.cache.backends.redis import RedisCache
from django.core.exceptions import ImproperlyConfigured
from slotcast_near_cache import ConfigurationError, DecodeError, UnavailableError, UncertainError
from slotcast_near_cache.django import SlotcastCache

from clusters import SingleNode
from fixtures import PATIENCE, shared_cluster, url, urls

# For tests that need a hit, however long the machine stalls.
TRUSTING = {"max_staleness": 600}


def without_waiting(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("the coroutine waits")


class Backend(BackendCase):
    def test_it_shares_values_with_the_redis_backend(self):
        ours = self.backend()
        theirs = RedisCache(url(self.port), {"KEY_PREFIX": self.key})
        ours.set("a", {1, 2})
        self.assertEqual(theirs.get("a"), {1, 2})
        self.wait_hit(ours, "a", {1, 2})
        theirs.set("a", (3,))
        self.wait_hit(ours, "a", (3,))

    def test_every_kind_of_write_reaches_another_cache(self):
        reader, writer, _ = map(self.backend, urls(shared_cluster()))
        self.wait_hit(reader, "a", None)
        for write, value in [
            (lambda: writer.add("a", 1), 1),
            (lambda: writer.incr("a"), 2),
            (lambda: writer.incr_version("a"), None),
            (lambda: writer.set_many({"a": 3}), 3),
            (lambda: writer.touch("a", 0), None),
            (lambda: writer.set("a", 4), 4),
            (writer.clear, None),
        ]:
            write()
            self.wait_hit(reader, "a", value)

    def test_own_writes_are_read_before_their_invalidations_arrive(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url, **TRUSTING)
        cache.set_many({"counted": 1, "touched": 1, "cleared": 1})
        for key, value in {"added": None, "counted": 1, "touched": 1, "cleared": 1}.items():
            self.wait_hit(cache, key, value)
        balancer.holds_pushes = True
        cache.add("added", 1)
        cache.incr("counted")
        cache.touch("touched", 0)
        self.assertEqual(cache.get_many(["added", "counted", "touched"]), {"added": 1, "counted": 2})
        cache.clear()
        self.assertNotIn("cleared", cache)
        balancer.holds_pushes = False

    def test_callers_share_no_object(self):
        cache = self.backend(**TRUSTING)
        value = {"items": []}
        cache.set("a", value)
        self.wait_hit(cache, "a", value)
        for each in [value, cache.get("a"), cache.get_many("a")["a"], cache.get_or_set("a", None), asyncio.run(cache.aget("a"))]:
            each["items"].append(1)
        self.assertEqual(cache.get("a"), {"items": []})

    def test_entries_expire_with_their_keys(self):
        cache = self.backend()
        cache.set("set", 1, 1)
        cache.add("added", 1, 1)
        cache.set_many({"touched": 1, "kept": 1})
        cache.touch("touched", 1)
        keys = ["set", "added", "touched", "kept"]
        cache.get_many(keys)
        time.sleep(1.1)
        self.assertEqual(cache.get_many(keys), {"kept": 1})

    def test_add_and_incr_are_atomic_across_nodes(self):
        caches = [self.backend(location) for location in urls(shared_cluster())] * 8
        self.assertEqual(sum(self.threads.map(lambda cache: cache.add("a", 0), caches)), 1)
        self.assertEqual(sorted(self.threads.map(lambda cache: cache.incr("a"), caches)), list(range(1, len(caches) + 1)))

        async def decrement():
            return await asyncio.gather(*[cache.adecr("a") for cache in caches])

        self.assertEqual(sorted(asyncio.run(decrement())), list(range(len(caches))))

    def test_an_increment_whose_reply_is_lost_is_reported_and_not_repeated(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url)
        cache.set("a", 0)
        balancer.on_request = lambda request: "lose" if b"incrby" in request else None
        self.assertRaises(UncertainError, cache.incr, "a")
        self.assertEqual(cache.get("a"), 1)

    def test_threads_and_tasks_share_one_near_cache_that_outlives_requests(self):
        entry = {"BACKEND": "slotcast_near_cache.django.SlotcastCache", "LOCATION": url(self.port), "OPTIONS": TRUSTING}
        caches = CacheHandler({"default": entry})
        together = threading.Barrier(4, timeout=PATIENCE)

        def request(_):
            together.wait()
            self.wait_hit(caches["default"], self.key, None)
            caches.close_all()
            return caches["default"]

        async def async_request():
            await caches["default"].aclose()
            return caches["default"]

        backends = [*self.threads.map(request, range(4)), asyncio.run(async_request()), asyncio.run(async_request())]
        self.assertEqual(len(set(backends)), 6)
        [near_cache] = {backend.near_cache for backend in backends}
        self.assertIsNotNone(near_cache.peek(f":1:{self.key}"))

    def test_async_hits_need_no_thread(self):
        cache = self.backend(**TRUSTING)
        cache.set("a", [1])
        self.wait_hit(cache, "a", [1])
        self.wait_hit(cache, "b", None)
        calls = [cache.aget("a"), cache.aget("b", 2), cache.aget_many("ab"), cache.ahas_key("b"), cache.aget_or_set("a", 3)]
        self.assertEqual(list(map(without_waiting, calls)), [[1], 2, {"a": [1]}, False, [1]])

    def test_aget_or_set_stores_through_the_aadd_of_a_subclass(self):
        class Doubling(SlotcastCache):
            async def aadd(self, key, value, *args, **kwargs):
                return await super().aadd(key, 2 * value, *args, **kwargs)

        cache = Doubling(url(self.port), {"KEY_PREFIX": self.key})
        self.assertEqual([asyncio.run(cache.aget_or_set("a", 1)), asyncio.run(cache.aget_or_set("b", lambda: 2))], [2, 4])

    def test_without_entries_every_read_goes_to_the_cluster(self):
        writer = self.backend()
        reader = self.backend(max_entries=0)
        for value in range(3):
            writer.set("a", value)
            self.assertEqual([reader.get("a"), reader.get("a")], [value, value])
        self.assertEqual(reader.near_cache.stats().cluster, 6)

    def test_it_fails_over_between_locations(self):
        first, second = (self.entered(Balancer(self.port)) for _ in range(2))
        cache = self.backend(f"{first.url}, {second.url}")
        self.assertIs(self.backend([first.url, second.url]).near_cache, cache.near_cache)
        cache.set("a", 1)
        for total, (failing, spare) in enumerate([(first, second), (second, first)], 2):
            spare.mend()
            failing.cut()
            self.assertEqual(cache.incr("a"), total)

    def test_calls_fail_when_no_node_answers(self):
        balancer = self.entered(Balancer(self.port))
        balancer.cut()
        cache = self.backend(balancer.url, timeout=0.1)
        for method in (cache.get, cache.set, cache.add, cache.incr):
            self.assertRaises(UnavailableError, method, "a", 1)

    def test_a_value_that_is_no_pickle_is_named_and_can_be_replaced(self):
        cache = self.backend()
        self.other.set(cache.make_key("a"), '{"json": true}')
        self.assertRaisesRegex(DecodeError, cache.make_key("a"), cache.get, "a")
        cache.set("a", 1)
        self.assertEqual(cache.get("a"), 1)

    def test_a_value_that_cannot_be_pickled_writes_nothing(self):
        cache = self.backend()
        self.assertRaises(TypeError, cache.set_many, {"a": 1, "b": threading.Lock()})
        self.assertNotIn("a", cache)

    def test_keys_are_validated(self):
        cache = self.backend()
        for method in (cache.set, cache.get, cache.add, cache.incr, cache.touch, cache.delete):
            with self.assertWarns(CacheKeyWarning):
                method("with space", 1)

    def test_wrong_settings_are_explained(self):
        self.assertRaisesRegex(ImproperlyConfigured, "database 0", self.backend, f"{url(self.port)}/0", db=1)
        self.assertRaisesRegex(ImproperlyConfigured, "LOCATION", SlotcastCache, "", {})
        self.assertRaisesRegex(ImproperlyConfigured, "TIMEOUT", self.backend, ttl=5)
        self.assertRaisesRegex(ImproperlyConfigured, "max_entries", self.backend, max_entries=-1)
        self.assertRaisesRegex(ImproperlyConfigured, "pool_class", self.backend, pool_class="redis.BlockingConnectionPool")

    def test_another_server_is_explained(self):
        cache = self.backend(url(self.entered(SingleNode("redis")).port))
        self.assertRaisesRegex(ConfigurationError, "slotcast server", cache.get, "a")
