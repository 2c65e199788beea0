"""Loaders, and the stale values that stand in for them."""

import time
from concurrent.futures import wait

from fixtures import Blocking, Case, eventually


def broken():
    raise LookupError("the source is down")


class Threads(Case):
    def test_a_miss_returns_what_a_hit_will(self):
        cache = self.cache()
        self.assertIsNone(cache.get(self.key))
        self.assertEqual(cache.read(self.key, lambda: {1: (2,)}, ttl=100), ({"1": [2]}, "loader"))
        self.assertEqual(cache.read(self.key, broken), ({"1": [2]}, "near"))
        self.assertIn(self.other.ttl(self.key), range(70, 101))

    def test_no_value_is_cached_as_an_empty_string(self):
        self.assertEqual(self.cache(absent_ttl=0).read(self.key, lambda: None), (None, "loader"))
        self.assertEqual(self.cache(absent_ttl=50).read(self.key, lambda: None), (None, "loader"))
        self.assertEqual(self.other.get(self.key), b"")
        self.assertIn(self.other.ttl(self.key), range(20, 51))
        self.assertEqual(self.cache().read(self.key, broken), (None, "cluster"))

    def test_readers_share_one_load_while_neighbours_change(self):
        cache = self.cache()
        gate, first = self.start_load(cache, 7)
        self.other.delete(f"{{{self.key}}}neighbour")
        others = [self.threads.submit(cache.get_or_load, self.key, gate) for _ in range(10)]
        self.wait_heard(cache, self.key)
        gate.opened.set()
        self.assertEqual([reader.result() for reader in [first, *others]], [7] * 11)
        self.assertEqual((gate.calls, cache.stats().loads, self.other.get(self.key)), (1, 1, b"7"))

    def test_an_overtaken_load_is_not_stored(self):
        cache = self.cache()
        for writer in (cache, self.other):
            for change, args, left in ((writer.delete, (), None), (writer.set, (2,), 2)):
                self.key += "+"
                gate, result = self.start_load(cache, 1)
                change(self.key, *args)
                gate.opened.set()
                self.assertEqual(result.result(), 1)
                self.assertEqual(cache.get(self.key), left)
                self.assertNotEqual(self.other.get(self.key), b"1")

    def test_an_overtaken_load_is_not_joined(self):
        cache = self.cache()
        for writer in (cache, self.other):
            self.key += "+"
            gate, result = self.start_load(cache, 1)
            writer.delete(self.key)
            self.wait_heard(cache, self.key)
            later = self.threads.submit(cache.get_or_load, self.key, lambda: 2)
            self.wait_heard(cache, self.key)
            gate.opened.set()
            self.assertEqual((result.result(), later.result(), cache.get(self.key)), (1, 2, 2))

    def test_a_load_is_not_joined_once_a_newer_value_was_read(self):
        cache = self.cache(prefixes=["unrelated"])
        gate, _ = self.start_load(cache, 1)
        self.other.set(self.key, 2)
        self.assertEqual(cache.get(self.key), 2)
        later = self.threads.submit(cache.get_or_load, self.key, broken)
        wait([later], timeout=1)
        gate.opened.set()
        self.assertEqual(later.result(), 2)

    def test_a_loader_may_load_its_own_key(self):
        cache = self.cache(load_timeout=5)
        self.assertEqual(cache.get_or_load(self.key, lambda: cache.get_or_load(self.key, lambda: 1) + 1), 2)
        self.assertEqual(cache.get(self.key), 2)

    def test_a_loader_that_hangs_holds_others_up_for_load_timeout(self):
        cache = self.cache(load_timeout=0.2)
        self.start_load(cache, 1)
        self.assertEqual(cache.get_or_load(self.key, lambda: 2), 2)

    def test_a_failure_is_raised_and_not_cached(self):
        cache = self.cache()
        self.assertRaises(LookupError, cache.get_or_load, self.key, broken)
        self.assertRaises(TypeError, cache.get_or_load, self.key, object)
        self.assertEqual(cache.get_or_load(self.key, lambda: 1), 1)

    def test_a_load_that_begins_right_at_the_expiry_is_shared_and_stored(self):
        cache = self.cache()
        for _ in range(3):
            cache.set(self.key, 0, ttl=0.1)
            while self.other.exists(self.key):
                time.sleep(0.001)
            gate, first = self.start_load(cache, 1)
            time.sleep(0.15)
            second = self.threads.submit(cache.get_or_load, self.key, gate)
            time.sleep(0.02)
            gate.opened.set()
            self.assertEqual((first.result(), second.result(), gate.calls, self.other.get(self.key)), (1, 1, 1, b"1"))

    def test_only_a_value_that_merely_expired_is_served_as_stale(self):
        cache = self.cache(ttl=4, prefixes=[self.key, "{" + self.key])
        keys = [f"{{{self.key}}}{number}" for number in range(7)]
        loaded, written, fetched, deleted_before, deleted_after, overwritten_after, deleted_here = keys
        cache.get_or_load(loaded, lambda: 1)
        self.other.set(fetched, 1, px=4000)
        cache.get(fetched)
        cache.set_many(dict.fromkeys([written, *keys[3:]], 1))
        self.wait_heard(cache, self.key)
        self.other.delete(deleted_before)
        eventually("each key and the witness has come, and each key has gone", lambda: cache.stats().invalidations >= 15)
        self.other.delete(deleted_after)
        self.other.set(overwritten_after, 2, pxat=1)
        cache.delete(deleted_here)
        self.wait_heard(cache, self.key)
        for key in keys[:3] * 2:
            self.assertEqual(cache.read(key, broken, stale_for=60), (1, "stale"))
            self.assertIsNone(cache.get(key))
            self.assertRaises(LookupError, cache.read, key, broken)
            self.assertRaises(LookupError, cache.read, key, broken, stale_for=0.001)
        self.other.delete(loaded)
        self.wait_heard(cache, self.key)
        for key in [loaded, *keys[3:]]:
            self.assertRaises(LookupError, cache.read, key, broken, stale_for=60)
        self.assertEqual(cache.read(written, lambda: 2, stale_for=60), (2, "loader"))


class Asyncio(Threads):
    kind = Blocking
