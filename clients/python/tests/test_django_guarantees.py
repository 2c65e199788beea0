"""What the Django backend hears, its outages, and the guarantees of the methods that Django composes of others."""

import asyncio
import subprocess
import sys
from pathlib import Path
from unittest import mock

from backends import PATIENT, BackendCase
from balancer import Balancer
from slotcast_near_cache import ConfigurationError, RefusedError, UnavailableError, UncertainError
from slotcast_near_cache._prefixes import heard_prefixes
from slotcast_near_cache.django import SlotcastCache

from fixtures import PATIENCE, Gate, eventually, shared_node, url
from resp import Connection

PAGE = Path(__file__).resolve().parents[3] / "docs/reference/django.md"
USE_OF_SESSIONS = """
from django.conf import settings
settings.configure(SECRET_KEY="test", **{name: value for name, value in globals().items() if name.isupper()})
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache

session = SessionStore()
session["user"] = 7
session.save()
cache.set("page", 1)
cache.clear()
print(SessionStore(session.session_key).get("user"), cache.get("page"))
"""


class Tenant(SlotcastCache):
    def make_key(self, key, version=None):
        return f"tenant/{super().make_key(key, version)}"


class Prefixes(BackendCase):
    def test_it_hears_only_its_key_prefix(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url, **PATIENT)
        self.wait_hit(cache, "{a}", None)
        self.other.set("foreign{a}", 1)
        self.other.set(cache.make_key("{a}"), 1)
        self.wait_hit(cache, "{a}", 1)
        self.assertNotIn(b"foreign", b"".join(balancer.received))

    def test_aliases_with_other_prefixes_share_the_entries_and_see_each_others_clear(self):
        balancer = self.entered(Balancer(self.port))
        first = self.backend(balancer.url, **PATIENT)
        first.set("a", 1)
        second = SlotcastCache(balancer.url, {"KEY_PREFIX": "second", "OPTIONS": PATIENT})
        second.set("a", 2)
        self.wait_hit(second, "a", 2)
        self.assertIsNotNone(second.near_cache.peek(first.make_key("a")))
        balancer.holds_pushes = True
        second.clear()
        self.assertEqual([first.get("a"), second.get("a")], [None, None])

    def test_keys_of_another_form_are_cached_too(self):
        for kind, params in [(Tenant, {}), (SlotcastCache, {"KEY_FUNCTION": "{2}/{0}".format})]:
            self.wait_hit(kind(url(self.port), {**params, "OPTIONS": {"name": kind.__name__}}), self.key, None)

    def test_a_user_hears_what_it_may_of_the_prefix(self):
        node = self.client(shared_node().port)
        node.execute_command("ACL", "SETUSER", self.key, "on", ">secret", f"~{self.key}:1:a*", "+@read", "+@write", "+invalidations")
        self.wait_hit(self.backend(url(shared_node().port), username=self.key, password="secret"), "a", None)

    def test_derived_prefixes_fit_one_subscription(self):
        self.assertEqual(heard_prefixes([], ["a:", "a:b:", "c:", "d:"], [b"a", b"c:1"]), (b"a:", b"c:1"))
        self.assertEqual(heard_prefixes([], ["a:"], [b"b"]), (b"b",))
        self.assertEqual(heard_prefixes([], [f"{number}:" for number in range(65)], [b""]), (b"",))
        self.assertEqual(heard_prefixes([], ["a" * 2000], [b""]), (b"a" * 1024,))

    def test_with_the_manuals_settings_clear_logs_nobody_out(self):
        [recipe] = [block.split("```")[0] for block in PAGE.read_text().split("```python")[1:] if "SESSION_ENGINE" in block]
        default = {"BACKEND": "slotcast_near_cache.django.SlotcastCache", "LOCATION": url(self.port), "OPTIONS": PATIENT}
        program = f"CACHES = { {'default': default} }\n{recipe}{USE_OF_SESSIONS}"
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
        self.assertEqual(done.stdout, "7 None\n", done.stderr)


class Outages(BackendCase):
    def test_errors_are_misses_without_a_request_until_the_outage_ends(self):
        for room in (100, 0):
            balancer = self.entered(Balancer(self.port))
            cache = self.backend(balancer.url, IGNORE_EXCEPTIONS=True, timeout=0.5, max_entries=room)
            strict = self.backend(balancer.url, timeout=0.5, max_entries=room)
            balancer.cut()
            self.assertEqual(cache.get("a", "missed"), "missed")
            with mock.patch.object(cache.near_cache._pool, "send", side_effect=AssertionError):
                self.check_misses(cache)
                self.assertRaises(UnavailableError, cache.lock("a").acquire)
            self.assertRaises(UnavailableError, strict.get, "a")
            balancer.mend()
            eventually("the outage is over", lambda cache=cache: cache.set_many({"a": 1}) == [])

    def check_misses(self, cache):
        calls = [("get", ["a", 5], 5), ("get_many", ["ab"], {}), ("has_key", ["a"], False), ("set_many", [{"a": 1}], ["a"])]
        calls += [("get_or_set", ["a", 6], 6), ("get_or_set", ["a", lambda: 7], 7), ("clear", [], None)]
        calls += [(method, ["a", 1], None) for method in ("set", "add", "touch", "incr", "decr", "incr_version", "decr_version")]
        calls += [(method, ["a"], None) for method in ("delete", "delete_many")]
        for method, arguments, miss in calls:
            self.assertEqual(getattr(cache, method)(*arguments), miss, method)
            self.assertEqual(asyncio.run(getattr(cache, f"a{method}")(*arguments)), miss, method)
        self.assertEqual(["a" in cache, cache.ttl("a"), cache.delete_pattern("*")], [False, None, None])

    def test_the_applications_own_errors_are_raised(self):
        cache = self.backend(IGNORE_EXCEPTIONS=True)
        self.assertRaises(ValueError, cache.incr, "absent")
        self.assertRaises(UnavailableError, cache.get_or_set, "absent", mock.Mock(side_effect=UnavailableError))

    def test_the_settings_of_django_redis_apply_and_log_no_key(self):
        names = {"DJANGO_REDIS_IGNORE_EXCEPTIONS": True, "DJANGO_REDIS_LOG_IGNORED_EXCEPTIONS": True, "DJANGO_REDIS_LOGGER": "site"}
        # mock.patch would look at Django's own settings, which are not configured here.
        self.entered(mock.patch.dict("slotcast_near_cache.django.__dict__", settings=type("Settings", (), {"configured": True, **names})))
        cache = self.backend(IGNORE_EXCEPTIONS=True)
        self.other.rpush(cache.make_key("a"), 1)
        self.assertRaises(RefusedError, self.backend().get, "a")
        with self.assertLogs("site", "ERROR") as logs:
            self.assertIsNone(cache.get("a"))
        self.assertEqual(logs.output, ["ERROR:site:Exception ignored: RefusedError from ResponseError"])
        login = {"location": url(shared_node().port), "username": "nobody", "password": "wrong"}
        with self.assertLogs("slotcast_near_cache", "WARNING"):
            self.assertIsNone(self.backend(IGNORE_EXCEPTIONS=True, **login).get("a"))
        self.assertRaises(ConfigurationError, self.backend(**login).get, "a")


class Composed(BackendCase):
    def start_get_or_set(self, method, key, outcome):
        gate = Gate(outcome)
        self.addCleanup(gate.opened.set)
        result = self.threads.submit(method, key, gate)
        eventually("the callable runs", lambda: gate.calls)
        return gate, result

    def test_a_slow_get_or_set_undoes_no_write_or_delete(self):
        writer = self.backend(name="writer")
        for cache in (self.backend(**PATIENT), self.backend(max_entries=0)):
            for method in (cache.get_or_set, lambda *arguments, cache=cache: asyncio.run(cache.aget_or_set(*arguments))):
                for change, left in [(writer.delete, None), (cache.delete_pattern, None), (lambda key: writer.set(key, "new"), "new")]:
                    cache.delete("a")
                    gate, result = self.start_get_or_set(method, "a", "old")
                    change("a")
                    gate.opened.set()
                    self.assertEqual(result.result(), left or "old")
                    self.assertEqual(self.backend(max_entries=0).get("a"), left)

    def test_threads_share_a_callables_value_but_not_its_exception(self):
        cache = self.backend(**PATIENT)
        for key, outcome, expected in [("a", 1, 1), ("b", LookupError(), 2)]:
            gate, first = self.start_get_or_set(cache.get_or_set, key, outcome)
            second = self.threads.submit(cache.get_or_set, key, lambda: 2)
            eventually("it waits", lambda key=key: cache.near_cache._loads._running[cache.make_key(key)].is_over.waiters)
            gate.opened.set()
            self.assertEqual((first.exception() or first.result(), second.result()), (outcome, expected))

    def test_the_callable_of_aget_or_set_runs_in_the_event_loop(self):
        async def call():
            return await self.backend().aget_or_set("a", lambda: id(asyncio.get_running_loop())) == id(asyncio.get_running_loop())

        self.assertTrue(asyncio.run(call()))

    def test_get_or_set_in_an_event_loop_waits_for_no_callable_which_might_need_that_loop(self):
        cache = self.backend(**PATIENT)
        gate, first = self.start_get_or_set(cache.get_or_set, "a", 1)

        async def call():
            return cache.get_or_set("a", lambda: 2)

        self.assertEqual(self.threads.submit(asyncio.run, call()).result(PATIENCE / 2), 2)
        gate.opened.set()
        self.assertEqual((first.result(), cache.get("a")), (2, 2))

    def test_a_new_version_gets_the_clusters_value(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url, **PATIENT)
        cache.set_many(dict.fromkeys("abc", 1))
        self.wait_hit(cache, "a", 1)
        balancer.holds_pushes = True
        self.other.mset({cache.make_key("a"): 2, cache.make_key("b"): 2})
        self.other.delete(cache.make_key("c"))
        self.assertEqual([cache.incr_version("a"), asyncio.run(cache.adecr_version("b"))], [2, 0])
        self.assertEqual([cache.get("a", version=2), cache.get("b", version=0), cache.get("a")], [2, 2, None])
        self.assertRaises(ValueError, cache.incr_version, "c")

    def test_incr_version_spares_a_value_that_is_written_meanwhile(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url)
        cache.set("a", 1)
        balancer.on_request = lambda chunk: b"\nSET\r" in chunk and self.other.set(cache.make_key("a"), 2)
        cache.incr_version("a")
        self.assertEqual([cache.get("a"), cache.get("a", version=2)], [2, 1])

    def test_a_late_add_does_not_undo_a_delete(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url)
        balancer.on_request = lambda chunk: b"late" in chunk and "trap"
        self.assertRaises(UncertainError, cache.add, "a", "late")
        cache.delete("a")
        with Connection(self.port) as connection:
            connection.send(balancer.trapped.pop())
            connection.read()
        self.assertFalse(self.other.exists(cache.make_key("a")))

    def test_an_add_that_always_loses_its_version_still_succeeds(self):
        balancer = self.entered(Balancer(self.port))
        cache = self.backend(balancer.url)
        balancer.on_request = lambda chunk: b"IFVERSION" in chunk and self.other.delete(cache.make_key("a"))
        self.assertEqual([cache.add("a", 1), cache.add("a", 2), cache.get("a")], [True, False, 1])
