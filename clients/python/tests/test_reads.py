"""Reads, writes, formats and limits in a healthy cluster."""

import pickle
import time

from slotcast_near_cache import BYTES, FOREVER, ClosedError, Codec, DecodeError, RefusedError

from fixtures import Blocking, Case, eventually


class Threads(Case):
    def test_a_value_is_kept_until_it_changes(self):
        cache = self.cache()
        self.other.set(self.key, "[1]")
        self.assertEqual(cache.read(self.key), ([1], "cluster"))
        self.wait_near(cache, self.key, [1])
        self.assertIs(cache.get(self.key), cache.peek(self.key).value)
        self.other.set(self.key, "[2]")
        self.wait_near(cache, self.key, [2])
        self.other.delete(self.key)
        self.wait_near(cache, self.key, None)
        stats = cache.stats()
        self.assertEqual(stats.entries, 1)
        self.assertGreaterEqual(min(stats.near, stats.cluster, stats.invalidations + 1), 3)

    def test_own_writes_are_read_and_their_echo_drops_nothing(self):
        cache = self.cache()
        for number in range(20):
            self.assertEqual(cache.delete(self.key), number > 0)
            self.assertIsNone(cache.get(self.key))
            cache.set(self.key, number)
            self.assertEqual(cache.get(self.key), number)
        self.wait_heard(cache, self.key)
        self.assertEqual(cache.peek(self.key), (19, "near"))

    def test_many_keys_of_all_shards(self):
        cache = self.cache()
        values = {f"{self.key}é{number}": number for number in range(300)}
        keys = [*values, self.key, *values]
        cache.set_many(values)
        self.assertEqual(self.cache().get_many(iter(keys)), [values.get(key) for key in keys])
        self.assertEqual(cache.delete_many(keys), 300)
        self.assertEqual(set(cache.get_many(keys)), {None})
        self.assertEqual(cache.get_many([]), [])

    def test_ttls(self):
        cache = self.cache(ttl=100)
        cache.set(self.key, 1)
        self.assertIn(self.other.ttl(self.key), range(70, 101))
        cache.set(self.key, 1, ttl=FOREVER)
        self.assertEqual(self.other.ttl(self.key), -1)
        cache.set(self.key, 1, ttl=0.05)
        time.sleep(0.06)
        self.assertIsNone(cache.get(self.key))

    def test_formats(self):
        self.cache().set(self.key, {"é": [1, None]})
        self.assertEqual(self.cache(codec=BYTES).get(self.key), '{"é":[1,null]}'.encode())
        cache = self.cache(codec=Codec(pickle.dumps, pickle.loads))
        cache.set(self.key, {1, 2})
        self.assertEqual(cache.get(self.key), {1, 2})

    def test_a_value_that_cannot_be_read_is_an_error_that_names_its_key(self):
        cache = self.cache()
        self.other.set(self.key, b"\x80 not JSON")
        self.assertRaisesRegex(DecodeError, self.key, cache.get, self.key)
        self.assertRaisesRegex(DecodeError, self.key, cache.get_or_load, self.key, self.fail)
        self.assertTrue(cache.delete(self.key))
        self.other.rpush(self.key, 1)
        self.assertRaisesRegex(RefusedError, f"{self.key}.*WRONGTYPE", cache.get, self.key)
        self.assertTrue(cache.delete(self.key))

    def test_bad_arguments_write_nothing(self):
        cache = self.cache()
        self.assertRaises(TypeError, cache.get, b"key")
        self.assertRaises(TypeError, cache.get_many, "key")
        self.assertRaises(TypeError, cache.set, self.key, object())
        self.assertRaises(TypeError, cache.execute, ["PING"], keys=[])
        self.assertRaises(ValueError, cache.set, self.key, float("nan"))
        self.assertRaises(ValueError, cache.set, self.key, 1, ttl=0)
        self.assertRaises(ValueError, cache.get, "\ud800")
        self.assertRaises(ValueError, self.cache(codec=BYTES).set, self.key, b"")
        self.assertFalse(self.other.exists(self.key))

    def test_other_commands_are_followed_by_fresh_reads(self):
        cache = self.cache()
        for number in range(1, 20):
            self.assertEqual(cache.execute([("INCR", self.key), ("PERSIST", self.key)], keys=[self.key]), [number, 0])
            self.assertEqual(cache.get(self.key), number)
        self.assertRaises(RefusedError, cache.execute, [("LPOP", self.key)], keys=[self.key])
        bystander = self.cache()
        self.wait_near(cache, self.key, 19)
        self.wait_near(bystander, self.key, 19)
        cache.execute([("FLUSHDB",)], keys=None)
        self.assertIsNone(cache.get(self.key))
        self.wait_near(bystander, self.key, None)

    def test_the_entry_limit_spares_what_is_used(self):
        cache = self.cache(max_entries=5, max_staleness=60)
        self.wait_near(cache, self.key, None)
        for number in range(20):
            cache.get(f"{self.key}{number}")
            self.assertIsNotNone(cache.peek(self.key))
        self.assertEqual((cache.stats().entries, cache.stats().evictions), (5, 16))

    def test_the_byte_limit(self):
        cache = self.cache(max_bytes=35_000)
        cache.set_many({f"{self.key}{number}": "x" * 10_000 for number in range(6)})
        cache.set(self.key, "x" * 40_000)
        self.assertEqual(cache.read(self.key), ("x" * 40_000, "cluster"))
        self.assertEqual(cache.stats().entries, 3)
        self.assertIn(cache.stats().bytes, range(30_000, 35_001))

    def test_the_cluster_lists_the_cache_until_it_is_closed(self):
        def listed():
            rows = [dict(zip(row[::2], row[1::2])) for row in self.other.execute_command("INVALIDATIONS", "CACHES")[1]]
            return [(row[b"language"], len(row[b"positions"])) for row in rows if row[b"name"] == self.key.encode()]

        cache = self.cache(name=self.key)
        cache.get(self.key)
        eventually("it is listed with three positions", lambda: listed() == [(b"python", 3)])
        cache.close()
        self.assertRaises(ClosedError, cache.get, self.key)
        self.assertRaises(ClosedError, cache.delete, self.key)
        eventually("it has left", lambda: not listed())

    def test_writers_of_one_key_all_succeed_and_no_read_goes_back(self):
        cache = self.cache()

        def write(writer):
            for number in range(15):
                writer.set(f"{self.key}:contended", number)
                self.other.incr(self.key)

        writers = [self.threads.submit(write, self.cache()) for _ in range(3)]

        def read():
            seen = []
            while not all(writer.done() for writer in writers):
                seen.append(cache.get(self.key) or 0)
                time.sleep(0.001)
            self.assertEqual(seen, sorted(seen))

        for thread in writers + [self.threads.submit(read) for _ in range(4)]:
            thread.result()
        self.wait_near(cache, self.key, 45)


class Asyncio(Threads):
    kind = Blocking
