"""What the cache logs, and hosts that do not run its threads."""

import asyncio
import gc
import logging
import sys
import threading
from types import SimpleNamespace
from unittest import mock

from balancer import Balancer
from slotcast_near_cache import AsyncNearCache, ConfigurationError, UnavailableError

from fixtures import Case, eventually, shared_node, url


class Logs(Case):
    def setUp(self):
        super().setUp()
        self.lines = []
        handler = logging.Handler()
        handler.emit = lambda record: self.lines.append(handler.format(record))
        root = logging.getLogger()
        self.addCleanup(root.setLevel, root.level)
        self.addCleanup(root.removeHandler, handler)
        root.setLevel(logging.DEBUG)
        root.addHandler(handler)

    def check_logged_without_key(self, text):
        self.assertIn(text, "\n".join(self.lines))
        self.assertNotIn(self.key, "\n".join(self.lines))

    def test_pushes_are_not_logged(self):
        self.wait_heard(self.cache(), self.key)
        self.assertEqual([line for line in self.lines if "inv" in line or self.key in line], [])

    def test_a_failed_loader_is_logged_without_its_text(self):
        cache = self.cache(stale_for=600)
        cache.set(self.key, 1, ttl=2)
        eventually("the stale value is served", lambda: cache.read(self.key, lambda: {}[self.key]).source == "stale")
        self.check_logged_without_key("KeyError")

    def test_a_refusal_and_an_outage_are_logged_without_the_key(self):
        balancer = self.entered(Balancer(self.port))
        self.cache().get_or_load(self.key, lambda: 1, ttl=1e30)
        balancer.cut()
        self.cache(balancer.url, timeout=0.2).get_or_load(self.key, lambda: 1)
        self.check_logged_without_key("RefusedError")
        self.check_logged_without_key("without the cluster")

    def test_nor_does_the_event_loop_log_the_key_of_a_failure_that_nobody_awaits(self):
        async def abandon():
            async with AsyncNearCache(url(self.port)) as cache:
                cache.get(self.key).close()

        self.other.rpush(self.key, 1)
        asyncio.run(abandon())
        gc.collect()
        self.check_logged_without_key("RefusedError")


class Threadless(Case):
    def uwsgi(self, has_threads, worker):
        self.entered(mock.patch.dict(sys.modules, uwsgi=SimpleNamespace(has_threads=has_threads, worker_id=worker, mule_id=lambda: 0)))

    def check_keeps_nothing(self, cache):
        for value in range(3):
            self.other.set(self.key, value)
            self.assertEqual([cache.read(self.key), cache.read(self.key)], [(value, "cluster")] * 2)
        self.assertEqual(cache.stats().entries, 0)

    def test_uwsgi_without_threads_keeps_nothing_and_is_told_once(self):
        self.uwsgi(has_threads=0, worker=lambda: 1)
        self.entered(mock.patch("slotcast_near_cache._host.RESTART_PAUSE", 0))
        with self.assertLogs("slotcast_near_cache", "WARNING") as logs:
            self.check_keeps_nothing(self.cache())
        self.assertEqual(["--enable-threads" in line for line in logs.output], [True])
        self.assertRaises(ConfigurationError, self.cache(url(shared_node().port), username="nobody", password="wrong").get, self.key)

    def test_the_master_of_uwsgi_keeps_nothing_for_its_workers_to_inherit(self):
        worker = mock.Mock(return_value=0)
        self.uwsgi(has_threads=1, worker=worker)
        cache = self.cache()
        self.check_keeps_nothing(cache)
        worker.return_value = 1
        self.wait_near(cache, self.key, 2)

    def test_without_threads_a_caller_finds_the_end_of_an_outage(self):
        self.uwsgi(has_threads=0, worker=lambda: 1)
        balancer = self.entered(Balancer(self.port))
        cache = self.cache(balancer.url, timeout=0.5)
        balancer.cut()
        self.assertRaises(UnavailableError, cache.get, self.key)
        with mock.patch.object(cache._pool, "send", side_effect=AssertionError):
            self.assertEqual(cache.get_or_load(self.key, lambda: 1), 1)
        balancer.mend()
        eventually("loads are stored again", lambda: cache.get_or_load(self.key, lambda: 2) and self.other.exists(self.key))

    def test_a_thread_that_cannot_be_started_is_tried_again(self):
        cache = self.cache()
        with mock.patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread")):
            self.check_keeps_nothing(cache)
        self.wait_near(cache, self.key, 2)

    def test_a_thread_that_dies_ends_the_hits_and_is_replaced(self):
        cache = self.cache(max_staleness=3600)
        before = set(threading.enumerate())
        self.wait_near(cache, self.key, None)
        [follower] = [thread for thread in set(threading.enumerate()) - before if thread.name == "slotcast-invalidations"]
        with mock.patch.object(cache._engine.stream, "on_keys", side_effect=SystemExit), mock.patch("threading.excepthook"):
            self.other.set(self.key, 1)
            eventually("the thread dies", lambda: not follower.is_alive())
        self.assertEqual(cache.get(self.key), 1)
        self.wait_near(cache, self.key, 1)
