"""The judge must notice each planted fault, and pass the record that lacks it."""

import unittest

from cells import Cell
from judge import CACHE_BOUND_S, Operation, faults, verdict, without_redissons_repeats
from report import missed_targets

MANUAL = Cell("jedis", "cluster", "manual")
DEFAULT = Cell("jedis", "cluster", "default")


def done(at, kind, value="", result="", key="k"):
    return Operation(kind, key, value, at, at + 0.1, True, result)


def failed(at, kind, value="", error="timed out"):
    return Operation(kind, "k", value, at, at + 0.1, False, error)


SOUND = [done(0, "set", "1", key="other"), done(0.5, "audit", result="1", key="other")]
OVERWRITTEN = [done(1, "set", "1"), done(2, "set", "2")]


class Safety(unittest.TestCase):
    def check(self, before, good, bad, cell=MANUAL):
        self.assertEqual(faults(cell, [*SOUND, *before, good]), [])
        self.assertEqual(len(faults(cell, [*SOUND, *before, bad])), 1)

    def test_lost_write(self):
        for read in ("get", "audit"):
            self.check([done(1, "set", "1")], done(2, read, result="1"), done(2, read), DEFAULT)

    def test_overwritten_value_returns(self):
        self.check([*OVERWRITTEN, done(3, "get", result="2")], done(9, "audit", result="2"), done(9, "audit", result="1"))

    def test_replayed_write_undoes_a_delete(self):
        self.check([failed(1, "set", "1"), done(2, "set", "1"), done(3, "delete")], done(9, "audit"), done(9, "audit", result="1"))

    def test_replayed_delete_undoes_a_write(self):
        self.check([failed(1, "delete"), done(2, "delete"), done(3, "set", "1")], done(9, "audit", result="1"), done(9, "audit"))

    def test_value_that_nobody_wrote(self):
        self.check([], done(1, "get"), done(1, "get", result="7"))

    def test_unanswered_write_may_or_may_not_count(self):
        for last in (failed(3, "set", "3"), Operation("set", "k", "3", 3)):
            for value in ("2", "3"):
                self.check([*OVERWRITTEN, last], done(9, "audit", result=value), done(9, "audit", result="1"))

    def test_stale_cache(self):
        self.check(OVERWRITTEN, done(1 + CACHE_BOUND_S, "cached", result="1"), done(3 + CACHE_BOUND_S, "cached", result="1"))

    def test_only_a_replica_may_lag(self):
        lagging = done(2.5, "get", result="1")
        self.check(OVERWRITTEN, lagging, done(4, "get", result="1"), Cell("redisson", "cluster", "default"))
        self.check(OVERWRITTEN, done(2.5, "get", result="2"), lagging, Cell("redisson", "cluster", "manual"))

    def test_only_a_slow_write_of_redisson_may_return(self):
        for took, count in ((0.5, 1), (0.8, 0)):
            record = [*SOUND, Operation("set", "k", "1", 1, 1 + took, True), done(3, "delete"), done(9, "audit", result="1")]
            self.assertEqual(len(faults(MANUAL, without_redissons_repeats(record))), count)

    def test_cache_that_caches_nothing(self):
        self.check([], done(1, "hits", result="5"), done(1, "hits", result="0"))

    def test_partial_listing(self):
        self.check([failed(1, "list", "a b")], done(2, "list", "a b", "b a b"), done(2, "list", "a b", "a a"))

    def test_partial_clear(self):
        self.check([failed(1, "clear", "a b")], done(2, "clear", "a b"), done(2, "clear", "a b", "b"))

    def test_lock_and_session_index(self):
        for kind in ("lock", "login"):
            self.check([], done(1, kind, result="true"), done(1, kind, result="false"))

    def test_client_that_never_wrote(self):
        self.assertEqual(faults(MANUAL, [failed(1, "set", "1"), done(2, "audit")]), ["no write was checked"])


class Figures(unittest.TestCase):
    def test_pause_spans_all_attempts_whatever_other_keys_do(self):
        record = [failed(1, "set"), done(2, "set", key="other"), failed(3, "set"), done(4, "set"), done(9, "set")]
        self.assertEqual(verdict(MANUAL, record, 0, 10)["pause"], 3.1)
        self.assertEqual(verdict(MANUAL, record, 5, 10)["pause"], 0.1)

    def test_call_that_never_returns_pauses_to_the_end(self):
        self.assertEqual(verdict(MANUAL, [Operation("get", "k", "", 1)], 0, 10)["pause"], 9)

    def test_only_the_first_error_of_a_lost_connection_is_in_flight(self):
        record = [failed(1, "set", error="EOF"), failed(2, "set", error="EOF"), done(3, "set"), failed(4, "set", error="CLUSTERDOWN")]
        found = verdict(MANUAL, record, 0, 10)
        self.assertEqual((found["in_flight"], found["errors"]), (1, {"set: EOF": 1, "set: CLUSTERDOWN": 1}))

    def test_targets(self):
        cases = [
            (MANUAL, "kill", 2, {"set: refused": 1}, 0),
            (MANUAL, "kill", 2.1, {}, 1),
            (MANUAL, "restart", 1, {}, 0),
            (MANUAL, "restart", 1.1, {"set: refused": 1}, 2),
            (DEFAULT, "kill", 5, {}, 0),
            (DEFAULT, "freeze", 6, {}, 1),
        ]
        for cell, event, pause, errors, count in cases:
            here = {"faults": [], "pause": pause, "errors": errors}
            self.assertEqual(len(list(missed_targets(cell, event, here, {"pause": 5}))), count, (cell, event, here))
