"""The methods that users of django-redis know. With --long, the same tests run on django-redis, to show that it agrees."""

import sys
from unittest import mock

import pytest
from backends import PATIENT, BackendCase
from balancer import Balancer
from redis.exceptions import LockError, LockNotOwnedError
from slotcast_near_cache import UncertainError
from slotcast_near_cache.django import SlotcastCache
from test_versions import installed

from fixtures import eventually, url


class Shared(BackendCase):
    def with_prefix(self, prefix):
        return SlotcastCache(url(self.port), {"KEY_PREFIX": self.key + prefix})

    def test_delete_pattern(self):
        cache = self.with_prefix("[*]")
        neighbour = self.with_prefix("*")
        for each in (cache, neighbour):
            each.set_many({f"a{number}": 1 for number in range(30)} | {"b": 1})
        cache.set("a1", 1, version=2)
        self.assertEqual(cache.delete_pattern("a?"), 10)
        self.assertEqual(cache.delete_pattern("a[12]*", itersize=50), 20)
        self.assertEqual((cache.get_many(["a1", "a29", "b"]), neighbour.get("a1")), ({"b": 1}, 1))
        self.assertEqual([cache.delete_pattern("*", version=2), cache.delete_pattern("*", prefix=self.key + "*")], [1, 31])
        self.assertEqual((cache.delete_pattern("nothing*"), cache.get("b")), (0, 1))

    def test_ttl(self):
        cache = self.with_prefix("")
        cache.set("a", 1, 1000)
        cache.set("a", 1, None, version=2)
        self.assertIn(cache.ttl("a"), range(900, 1001))
        self.assertEqual([cache.ttl("a", version=2), cache.ttl("absent")], [None, 0])

    def test_lock(self):
        cache = self.with_prefix("")
        name = cache.make_key("a")
        with cache.lock("a", timeout=100) as lock:
            rival = cache.lock("a", blocking_timeout=0.05, sleep=0.01)
            self.assertEqual([lock.owned(), rival.locked(), rival.owned(), rival.acquire(blocking=False)], [True, True, False, False])
            self.assertRaises(LockError, rival.__enter__)
            self.assertRaises(LockError, rival.release)
            lock.extend(1000)
            self.assertIn(self.other.ttl(name), range(1001, 1101))
            lock.reacquire()
            self.assertIn(self.other.ttl(name), range(1, 101))
        self.assertTrue(rival.acquire(token="mine"))
        self.assertEqual((self.other.get(name), self.other.ttl(name)), (b"mine", -1))
        self.other.set(name, "another")
        self.assertRaises(LockNotOwnedError, rival.release)

    def test_a_lock_excludes_other_threads(self):
        cache = self.with_prefix("")

        def count(_):
            with cache.lock("a", sleep=0.005):
                self.other.set(self.key, int(self.other.get(self.key) or 0) + 1)

        list(self.threads.map(count, range(16)))
        self.assertEqual(self.other.get(self.key), b"16")


@pytest.mark.long
class OfDjangoRedis(Shared):
    def with_prefix(self, prefix):
        self.entered(mock.patch.object(sys, "path", [installed("django-redis==7.0.0"), *sys.path]))
        from django.conf import settings
        from django_redis.cache import RedisCache

        if not settings.configured:
            settings.configure()
        return RedisCache(url(self.port), {"KEY_PREFIX": self.key + prefix})


class Ours(BackendCase):
    def test_delete_pattern_ends_the_entries_of_keys_that_are_already_gone_and_no_others(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url, **PATIENT)
        cache.set_many({"a1": 1, "a2": 1, "b1": 1})
        self.wait_hit(cache, "b1", 1)
        balancer.holds_pushes = True
        self.other.delete(cache.make_key("a1"))
        self.other.set(cache.make_key("a").encode() + b"\xff", 1)
        self.assertEqual((cache.delete_pattern("a*"), cache.get_many(["a1", "a2"])), (2, {}))
        self.assertIsNotNone(cache.near_cache.peek(cache.make_key("b1")))

    def test_a_lock_swallows_no_error(self):
        balancer = self.entered(Balancer(self.port))
        lock = self.backend(balancer.url, IGNORE_EXCEPTIONS=True).lock("a", timeout=100)
        self.assertTrue(lock.acquire())
        balancer.on_request = lambda chunk: b"EVAL" in chunk and "lose"
        self.assertRaises(UncertainError, lock.extend, 1)
        self.assertRaises(UncertainError, lock.release)
        eventually("the release has landed", lambda: not lock.locked())
        balancer.on_request = lambda chunk: b"IFVERSION" in chunk and "lose"
        self.assertRaises(UncertainError, lock.acquire)

    def test_a_client_is_refused(self):
        self.assertRaisesRegex(TypeError, "client", self.backend().ttl, "a", client=self.other)
