"""Orders of events that a real cluster gives too rarely. The test plays the stream and the node, step by step."""

import unittest

from slotcast_near_cache import NearCache, UnavailableError, UncertainError
from slotcast_near_cache._operation import Operation
from slotcast_near_cache._requests import Requests
from slotcast_near_cache._steps import clock
from slotcast_near_cache._turns import Turn

ALL = [0, 16383]


class Races(unittest.TestCase):
    """Shard 1 has lineage 7 and stands at index 10. Nothing connects to the address."""

    def setUp(self):
        self.cache = NearCache("127.0.0.1:0", max_staleness=100, timeout=100)
        self.stream = self.cache._engine.stream
        self.stream.on_subscribed({1: [b"fresh", 7, 10, 0, ALL, b""]}, (b"",))

    def confirm(self, index=10, age_ms=0, transit=0):
        self.stream.on_heartbeat([b"inv-hb", [1, 7, index, age_ms]], clock() - transit)

    def change(self, index):
        self.stream.on_keys([b"inv", 1, 7, index - 1, index, [b"k", index]], clock())

    def requests(self, seconds):
        return Requests(self.cache._nodes, self.cache._engine.health, clock(), clock() + seconds, 1, may_retry=True)

    def is_kept(self, meanwhile=lambda: None, head=10, lineage=7):
        engine = self.cache._engine
        operation = Operation()
        engine.join(operation, Turn(["k"], clock()))
        steps = engine.fetch(operation, self.requests(100), ["k"])
        next(steps)
        meanwhile()
        self.assertRaises(StopIteration, steps.send, [[1, [b"lineage", lineage, b"head", head]], b"%d-1" % lineage, b"1", -1])
        operation.release()
        return self.cache.peek("k") is not None

    def test_a_reply_that_its_invalidation_has_overtaken_is_not_kept(self):
        self.confirm()
        self.assertFalse(self.is_kept(lambda: self.change(11)))
        self.assertTrue(self.is_kept(lambda: self.change(12), head=12))

    def test_nor_if_an_older_expiry_is_listed_behind_that(self):
        self.confirm()
        push = [b"inv-changes", 1, 7, 10, 12, [b"k", 12, 0, b"written", b"k", 11, 0, b"expired"]]
        self.assertFalse(self.is_kept(lambda: self.stream.on_keys(push, clock()), head=11))

    def test_nor_is_one_whose_slot_was_dropped_meanwhile(self):
        self.confirm()
        for reason in (b"toomany", b"window", b"flushall"):
            self.assertTrue(self.is_kept())
            self.assertFalse(self.is_kept(lambda reason=reason: self.stream.on_slots([b"inv-slots", 1, 7, 10, 0, ALL, reason])))

    def test_nor_one_from_a_shard_that_the_followed_node_does_not_know(self):
        self.confirm()
        self.assertTrue(self.is_kept())
        self.assertFalse(self.is_kept(lineage=8))

    def test_nor_one_whose_lineage_two_shards_have(self):
        self.stream.on_subscribed({1: [b"resumed", 7, 10, 0, [0, 0], b""], 2: [b"fresh", 7, 3, 0, [1, 16383], b""]}, (b"",))
        self.confirm()
        self.assertFalse(self.is_kept())

    def test_other_commands_go_to_the_next_node_only_if_they_have_not_left(self):
        steps = self.requests(100).send([("INCR", "k")], may_repeat=False)
        self.assertEqual(next(steps)[:2], (0, [("INCR", "k")]))
        steps.throw(UnavailableError())
        self.assertEqual(next(steps)[:2], (1, [("INCR", "k")]))
        self.assertRaises(UncertainError, steps.throw, UncertainError())

    def test_only_a_young_heartbeat_at_the_position_confirms(self):
        self.confirm(age_ms=60_000, transit=60)
        self.confirm(index=11)
        self.assertFalse(self.is_kept())
        self.confirm(age_ms=60_000)
        self.assertIsNotNone(self.cache.peek("k"))

    def test_a_hit_puts_the_pause_off(self):
        self.confirm()
        is_idle = self.cache._engine.follower._is_idle
        self.assertTrue(self.is_kept())
        self.assertEqual([is_idle(0), is_idle(4.9), is_idle(5)], [False, False, True])
        self.cache.get("k")
        self.assertEqual([is_idle(6), is_idle(10.9), is_idle(11)], [False, False, True])

    def test_a_request_that_has_queued_past_its_deadline_is_sent_once(self):
        steps = self.requests(-1).send([("PING",)])
        self.assertEqual(next(steps).seconds, 1)
        self.assertRaises(UnavailableError, steps.throw, UnavailableError())

    def test_a_gap_or_a_node_that_knows_no_shards_is_left_at_no_cost(self):
        self.confirm()
        self.assertTrue(self.is_kept())
        self.assertRaises(UnavailableError, self.change, 12)
        self.assertRaises(UnavailableError, self.stream.on_subscribed, {}, (b"",))
        self.assertEqual((self.stream.positions(), self.cache.peek("k")), (["1:7:10"], (1, "near")))
