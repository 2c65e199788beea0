"""Cuts, delays and lost replies between a cache and a healthy cluster."""

import time

from balancer import Balancer
from slotcast_near_cache import ClosedError, UnavailableError, UncertainError

from fixtures import Blocking, Case, eventually
from resp import Connection


def is_write(chunk):
    return b"\nSET\r" in chunk or b"\nDEL" in chunk


class Threads(Case):
    def setUp(self):
        super().setUp()
        self.balancer = self.entered(Balancer(self.port, self.port + 1, self.port + 2))

    def deliver_trapped(self):
        self.assertTrue(self.balancer.trapped)
        with Connection(self.port) as connection:
            while self.balancer.trapped:
                connection.send(self.balancer.trapped.pop())
                connection.read()

    def test_an_outage_ends_hits_and_costs_only_the_changed_keys(self):
        cache = self.cache(self.balancer.url, max_staleness=0.7, timeout=1)
        changed = self.key + "changed"
        for key in (self.key, changed):
            self.other.set(key, 1)
            self.wait_near(cache, key, 1)
        self.balancer.cut()
        self.other.set(changed, 2)
        self.assertRaises(UnavailableError, cache.get, self.key + "new")
        self.assertIsNone(cache.peek(changed))
        self.assertEqual(cache.read(self.key, stale_for=60), (1, "stale"))
        self.assertEqual(cache.read(self.key, self.fail, stale_for=60), (1, "stale"))
        self.assertEqual(cache.read(self.key + "new", lambda: 3), (3, "loader"))
        with self.assertRaises(UnavailableError) as caught:
            cache.delete(self.key + "new")
        self.assertNotIsInstance(caught.exception, UncertainError)
        self.balancer.mend()
        eventually("the unchanged key hits without a fetch", lambda: cache.peek(self.key))
        self.assertEqual(cache.get(changed), 2)

    def test_a_delete_that_is_heard_after_the_ttl_is_no_expiry(self):
        cache = self.cache(self.balancer.url, stale_for=60, max_staleness=2)
        cache.set(self.key, 1, ttl=0.8)
        self.balancer.holds_pushes = True
        self.other.delete(self.key)
        time.sleep(0.85)
        self.balancer.holds_pushes = False
        self.wait_heard(cache, self.key)
        self.assertRaises(ZeroDivisionError, cache.get_or_load, self.key, lambda: 1 / 0)

    def test_a_silent_node_is_left_whatever_the_socket_timeout(self):
        cache = self.cache(self.balancer.url, timeout=10, socket_timeout=11)
        self.other.set(self.key, 1)
        self.balancer.on_request = lambda chunk: b"\nGET\r" in chunk and not self.balancer.trapped and "swallow"
        self.assertEqual(cache.get(self.key), 1)
        self.assertTrue(self.balancer.trapped)

    def test_no_write_lands_late(self):
        cache = self.cache(self.balancer.url)
        later_writes = ((lambda: cache.set(self.key, 3), b"3"), (lambda: cache.delete(self.key), None))
        for before in (lambda: self.other.set(self.key, 1), lambda: self.other.delete(self.key)):
            for late in (lambda: cache.set(self.key, 2), lambda: cache.delete(self.key)):
                for later, expected in later_writes:
                    before()
                    self.balancer.on_request = lambda chunk: is_write(chunk) and not self.balancer.trapped and "trap"
                    late()
                    later()
                    self.deliver_trapped()
                    self.assertEqual(self.other.get(self.key), expected)

    def test_a_write_whose_reply_is_lost_counts_once(self):
        cache = self.cache(self.balancer.url)
        verdicts = iter([lambda: "lose", lambda: None, lambda: "lose", lambda: self.other.set(self.key, 5)])
        self.balancer.on_request = lambda chunk: is_write(chunk) and next(verdicts)()
        cache.set(self.key, 1)
        self.assertRaises(UncertainError, cache.set, self.key, 2)
        self.assertEqual(cache.get(self.key), 5)
        self.balancer.on_request = lambda chunk: b"INCR" in chunk and "lose"
        self.assertRaises(UncertainError, cache.execute, [("INCR", self.key)], keys=[self.key])
        self.assertEqual(cache.get(self.key), 6)

    def test_a_writer_that_always_loses_is_fenced_by_a_deadline(self):
        def interfere(chunk):
            if b"IFVERSION" in chunk:
                self.other.set(self.key, 0)
            return b"EVAL" in chunk and b'"late"' in chunk and "trap"

        cache = self.cache(self.balancer.url)
        self.balancer.on_request = interfere
        cache.set(self.key, 1)
        self.assertEqual(cache.get(self.key), 1)
        self.assertTrue(cache.delete(self.key))
        self.assertIsNone(cache.get(self.key))
        self.assertRaises(UncertainError, cache.set, self.key, "late")
        self.deliver_trapped()
        self.assertEqual(self.other.get(self.key), b"0")

    def start_stuck_delete(self, cache):
        self.other.set(self.key, 1)
        self.balancer.on_request = lambda chunk: is_write(chunk) and "trap"
        delete = self.threads.submit(cache.delete, self.key)
        eventually("the delete is under way", lambda: self.balancer.trapped)
        return delete

    def test_close_finishes_a_write(self):
        cache = self.cache(self.balancer.url, timeout=30)
        delete = self.start_stuck_delete(cache)
        close = self.threads.submit(cache.close)
        eventually("it is closing", lambda: isinstance(self.threads.submit(cache.get_many, []).exception(), ClosedError))
        self.assertFalse(close.done())
        self.balancer.on_request = lambda _: None
        close.result()
        self.assertFalse(self.other.exists(self.key))
        self.assertTrue(delete.result())

    def test_close_reports_a_write_that_fails(self):
        cache = self.cache(self.balancer.url, timeout=1.5)
        delete = self.start_stuck_delete(cache)
        self.assertRaisesRegex(UncertainError, "1 write", cache.close)
        self.assertRaises(UncertainError, delete.result)
        self.other.set(self.key, 2)
        self.deliver_trapped()
        self.assertEqual(self.other.get(self.key), b"2")


class Asyncio(Threads):
    kind = Blocking
