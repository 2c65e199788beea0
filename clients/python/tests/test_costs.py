"""A cache pays for what it may hold. The tests count what passes between it and the cluster."""

import re
import socket
import time
from concurrent.futures import wait
from contextlib import suppress
from unittest import mock

from balancer import Balancer
from slotcast_near_cache import UnavailableError
from slotcast_near_cache._follower import USUAL_LAG
from slotcast_near_cache._subscription import Subscription

from clusters import SingleNode
from fixtures import Blocking, Case, eventually, shared_node, url


def broken():
    raise LookupError("the source is down")


class Costs(Case):
    def setUp(self):
        super().setUp()
        self.balancer = self.entered(Balancer(self.port))

    def idle_soon(self):
        self.entered(mock.patch("slotcast_near_cache._follower.IDLE_AFTER", 0.3))
        self.entered(mock.patch("slotcast_near_cache._options.MAX_PROOF_INTERVAL", 0.1))

    def wait_paused(self):
        eventually("the stream pauses", lambda: re.findall(rb"\w*SUBSCRIBE", b"".join(self.balancer.sent))[-1] == b"UNSUBSCRIBE")

    def wait_proofs(self, count):
        wanted = self.balancer.count("CONFIRM") + count
        eventually("the stream goes on", lambda: self.balancer.count("CONFIRM") >= wanted)


class Threads(Costs):
    def test_a_cache_holds_and_hears_only_its_database(self):
        numbered = self.cache(f"{self.balancer.url}/3")
        writer = self.cache(db=3)
        writer.set(self.key, 3)
        self.wait_near(numbered, self.key, 3)
        self.other.set(self.key, 0)
        self.other.set(f"{self.key}foreign", 0)
        self.cache(db=4).execute([("FLUSHDB",)], keys=None)
        self.wait_near(numbered, "witness" + self.key, None)
        writer.set("witness" + self.key, 1)
        self.wait_near(numbered, "witness" + self.key, 1)
        self.assertEqual(numbered.peek(self.key), (3, "near"))
        self.assertNotIn(b"foreign", b"".join(self.balancer.received))
        writer.execute([("FLUSHDB",)], keys=None)
        self.wait_near(numbered, self.key, None)
        self.assertEqual(self.other.get(self.key), b"0")

    def test_an_idle_cache_is_silent_and_catches_up_when_it_is_read(self):
        self.idle_soon()
        cache = self.cache(self.balancer.url)
        changed = self.key + "changed"
        cache.set_many({self.key: 1, changed: 1})
        self.wait_near(cache, self.key, 1)
        self.wait_paused()
        proofs = self.balancer.count("CONFIRM")
        self.other.set(changed, 2)
        for node in range(3):
            self.client(self.port + node).get(changed)
        time.sleep(0.3)
        self.assertEqual(self.balancer.count("CONFIRM"), proofs)
        self.assertEqual([cache.read(changed), cache.read(self.key)], [(2, "cluster"), (1, "near")])

    def test_a_stale_for_that_only_hits_have_named_keeps_the_stream_going(self):
        self.idle_soon()
        for method in ("read", "get_or_load"):
            cache = self.cache(self.balancer.url)
            self.other.set(self.key, 1)
            self.wait_near(cache, self.key, 1)
            getattr(cache, method)(self.key, broken, stale_for=100)
            self.wait_proofs(8)
            self.other.delete(self.key)
            self.wait_paused()
            self.assertEqual(cache.stats().entries, 0)

    def test_without_room_the_check_of_the_server_leaves_time_for_the_call(self):
        self.balancer.on_request = lambda chunk: b"PREFIXES" in chunk and "swallow"
        cache = self.cache([self.balancer.url] * 8, max_entries=0, timeout=1.25)
        with suppress(UnavailableError):
            cache.get(self.key)
        self.assertLessEqual(self.balancer.count("HELLO"), 3)

    def test_without_room_there_is_no_stream_and_no_overtaken_load_is_joined(self):
        cache = self.cache(self.balancer.url, max_entries=0)
        gate, first = self.start_load(cache, 1)
        self.other.delete(self.key)
        fetches = self.balancer.count("GET")
        later = self.threads.submit(cache.get_or_load, self.key, lambda: 2)
        eventually("the later reader has looked", lambda: self.balancer.count("GET") > fetches)
        wait([later], timeout=0.1)
        gate.opened.set()
        self.assertEqual((first.result(), later.result(), cache.get(self.key)), (1, 2, 2))
        self.assertEqual(self.balancer.count("SUBSCRIBE"), 0)


class Asyncio(Threads):
    kind = Blocking


class Stream(Costs):
    """What only the background threads do, which both kinds share."""

    def test_proofs_and_reports_are_rare(self):
        cache = self.cache(self.balancer.url, max_staleness=2)
        self.other.set(self.key, 1)
        self.wait_near(cache, self.key, 1)
        self.balancer.sent.clear()
        began = time.monotonic()
        while time.monotonic() < began + 1.5:
            cache.get(self.key)
            time.sleep(0.01)
        proofs = self.balancer.count("CONFIRM") + self.balancer.count("ACK")
        reports = self.balancer.count("TOUCH")
        seconds = time.monotonic() - began
        self.assertLessEqual(proofs, 1.5 * seconds + 1 + 20 * self.balancer.count("SUBSCRIBE"))
        self.assertLessEqual(reports, seconds / 15 + 1)

    def test_proofs_are_as_rare_as_leaving_a_silent_node_in_time_allows(self):
        replica_lag = 0.15
        options = self.cache(max_staleness=2, timeout=5)._options
        self.assertLessEqual(1 / options.proof_interval, 1.5)
        self.assertLess(replica_lag + options.proof_interval + options.max_silence, options.max_staleness)
        # A node without a quorum still answers, and is judged only at a proof.
        self.assertLess(USUAL_LAG + options.max_silence + options.proof_interval, options.max_staleness)

    def test_pushes_are_batched_under_load(self):
        cache = self.cache(self.balancer.url, prefixes=[self.key])
        self.wait_near(cache, self.key, None)
        began = time.monotonic()
        for number in range(1, 601):
            self.other.set(self.key, number)
        self.wait_near(cache, self.key, 600)
        pushes = b"".join(self.balancer.received).count(b">6\r\n")
        self.assertLessEqual(pushes, 101 + 100 * (time.monotonic() - began))

    def test_evictions_under_other_prefixes_speed_the_reports_up(self):
        self.entered(mock.patch("slotcast_near_cache._reports.QUIET_INTERVAL", 3600))
        node = self.entered(SingleNode("slotcast"))
        balancer = self.entered(Balancer(node.port))
        other = self.client(node.port)
        other.config_set("maxmemory-policy", "volatile-lru")
        other.config_set("maxmemory", other.info("memory")["used_memory"] + 2_000_000)
        other.set(self.key, 1)
        cache = self.cache(balancer.url, prefixes=[self.key])

        def has_reported():
            other.set(f"filler{time.monotonic()}", bytes(200_000), ex=100)
            return cache.get(self.key) and balancer.count("TOUCH") >= 5

        eventually("hits are reported often", has_reported)

    def test_loads_and_stale_values_keep_the_stream_going(self):
        self.idle_soon()
        cache = self.cache(self.balancer.url)
        gate, result = self.start_load(cache, 1)
        self.wait_proofs(6)
        gate.opened.set()
        result.result()
        cache.read(self.key + "other", stale_for=100)
        self.wait_proofs(6)
        cache.delete(self.key)
        self.wait_paused()

    def test_a_paused_cache_serves_nothing_that_it_cannot_confirm(self):
        self.idle_soon()
        cache = self.cache(self.balancer.url, timeout=10)
        self.wait_near(cache, self.key, None)
        self.wait_paused()
        self.balancer.holds_pushes = True
        self.other.set(self.key, 1)
        self.assertIsNone(cache.peek(self.key))
        self.assertEqual(cache.read(self.key), (1, "cluster"))
        self.balancer.holds_pushes = False
        self.wait_near(cache, self.key, 1)
        self.wait_paused()
        self.balancer.cut()
        self.balancer.mend()
        eventually("a peek resumes it on a new connection", lambda: cache.peek(self.key))

    def test_the_applications_default_socket_timeout_does_not_end_a_pause(self):
        self.idle_soon()
        pair = socket.socketpair()
        pair[0].settimeout(0.01)
        self.entered(mock.patch("slotcast_near_cache._follower.socket.socketpair", return_value=pair))
        self.cache(self.balancer.url).get(self.key)
        self.wait_paused()
        time.sleep(0.5)
        self.assertEqual(self.balancer.count("IDENTIFY"), 1)

    def test_caches_spread_over_the_nodes(self):
        balancers = [self.balancer, self.entered(Balancer(self.port))]
        for _ in range(40):
            with self.kind([balancer.url for balancer in balancers], timeout=30) as cache:
                cache.get(self.key)
        self.assertTrue(all(balancer.count("SUBSCRIBE") for balancer in balancers))

    def test_an_expiry_that_is_heard_after_a_cut_is_known_by_its_reason(self):
        cache = self.cache(self.balancer.url, stale_for=600, ttl=600)
        deleted = f"{{{self.key}}}deleted"
        cache.set_many({self.key: 1, deleted: 1}, ttl=2)
        self.balancer.cut()
        self.other.delete(deleted)
        eventually("the key expires", lambda: not self.other.exists(self.key))
        time.sleep(0.3)
        self.balancer.mend()
        self.wait_heard(cache, self.key)
        self.assertEqual(cache.read(self.key, broken), (1, "stale"))
        self.assertRaises(LookupError, cache.read, deleted, broken)

    def test_a_server_without_the_new_options_is_followed_too(self):
        self.idle_soon()
        self.balancer.is_first_release = True
        cache = self.cache(self.balancer.url)
        for value in (1, 2):
            self.other.set(self.key, value)
            self.wait_near(cache, self.key, value)
            self.wait_paused()
        self.assertEqual(cache.read(self.key), (2, "near"))
        self.assertEqual((self.balancer.count("CONFIRM"), self.balancer.count("REASONS")), (0, 1))
        self.assertGreater(self.balancer.count("ACK"), 0)

    def test_without_reasons_proofs_stay_young_enough_to_guess_an_expiry(self):
        replica_lag = 0.15
        for max_staleness in (1, 2, 3, 4, 10):
            options = self.cache(max_staleness=max_staleness)._options
            connection = mock.Mock()
            stream = mock.Mock(logs={1: mock.Mock(confirmed=0)}, positions=list)
            subscription = Subscription(connection, options, stream, mock.Mock(), is_modern=False)
            with mock.patch("slotcast_near_cache._subscription.clock", return_value=0):
                subscription.subscribe((b"",), 0)
            words = connection.send_command.call_args.args
            oldest_proof = subscription.next_question() + words[words.index("HEARTBEAT") + 1] / 1000 + replica_lag
            self.assertLess(oldest_proof, options.max_expiry_lag, max_staleness)

    def test_a_user_with_only_the_first_releases_subcommands_is_served_too(self):
        self.idle_soon()
        self.other = self.client(shared_node().port)
        self.balancer = self.entered(Balancer(shared_node().port))
        rules = [f"+invalidations|{name}" for name in ("prefixes", "identify", "subscribe", "ack", "status")]
        self.other.execute_command("ACL", "SETUSER", self.key, "on", ">secret", "~*", "+@read", "+@write", "-invalidations", *rules)
        cache = self.cache(self.balancer.url, username=self.key, password="secret")
        self.wait_near(cache, self.key, None)
        eventually("it goes on by ACK", lambda: self.balancer.count("ACK") > 6)
        self.assertEqual((self.balancer.count("CONFIRM"), self.balancer.count("UNSUBSCRIBE")), (1, 0))
        self.other.set(self.key, 1)
        self.wait_near(cache, self.key, 1)

    def test_without_room_an_outage_and_its_end_are_known(self):
        cache = self.cache(self.balancer.url, max_entries=0, timeout=0.5)
        self.balancer.cut()
        self.assertRaises(UnavailableError, cache.get, self.key)
        with mock.patch.object(cache._pool, "send", side_effect=AssertionError):
            self.assertEqual(cache.read(self.key, lambda: 1), (1, "loader"))
        self.balancer.mend()
        eventually("it probes by itself", lambda: self.balancer.count("EXISTS"))
        eventually("loads are stored again", lambda: cache.get_or_load(self.key, lambda: 2) and self.other.exists(self.key))
        self.assertEqual(self.balancer.count("SUBSCRIBE"), 0)

    def test_an_unused_cache_connects_to_nothing(self):
        cache = self.cache([self.balancer.url, url(self.port)])
        cache.peek(self.key)
        cache.close()
        self.assertEqual(self.balancer.sent, [])
