"""Caches that each lack one rule, to show that the check can fail. The numbers are those of docs/reference/invalidations.md."""

import math
from collections.abc import Callable
from typing import NamedTuple

import scenarios
from slotcast_near_cache._memory import Mark
from slotcast_near_cache._steps import clock


class Control(NamedTuple):
    rule: str
    # A method of one of the engine's parts or of the cache's writes, and what runs instead. That gets the method, then its arguments.
    method: str
    replacement: Callable
    fault: Callable
    finding: str = "stale"

    def remove_from(self, cache):
        part, _, name = self.method.rpartition(".")
        owner = cache._writes if part == "writes" else getattr(cache._engine, part)
        method = getattr(owner, name)
        setattr(owner, name, lambda *arguments: self.replacement(method, *arguments))


def mark_after_fetch(keep, mark, *rest):
    memory = keep.__self__
    late = Mark(mark.key)
    memory.mark(late)
    keep(late, *rest)
    memory.unmark(late)


def ignore(*_):
    """The cache does not hear of the push."""


def write_unnoticed(set_many, operation, values, _ttl):
    return set_many.__self__.execute(operation, [("SET", key, value) for key, value in values.items()], [])


def keep_any_reply(keep, mark, *rest):
    mark.changes.clear()
    mark.is_spoiled = False
    keep(mark, *rest)


def trust_forever(confirm, log, time):
    confirm(log, time)
    log.trusted_until = math.inf


def ignore_transit(on_heartbeat, push, _):
    on_heartbeat(push, clock())


def ignore_age(confirm, log, _):
    confirm(log, clock())


def start_afresh(on_subscribed, shards, *rest):
    on_subscribed({shard: [b"fresh", *row[1:]] for shard, row in shards.items()}, *rest)


NO_BOUND = Control("rule 4: serve only while confirmed", "memory.confirm", trust_forever, scenarios.cut_from_all_nodes)
CONTROLS = [
    Control("rule 1: mark before the fetch", "memory.keep", mark_after_fetch, scenarios.overtaken_replies),
    Control("rule 2: drop a changed key", "memory.invalidate", ignore, scenarios.killed_leader),
    Control("rule 2: drop a key at an own write", "writes.set_many", write_unnoticed, scenarios.slow_streams, "back"),
    Control("rule 3: keep a reply only under its mark", "memory.keep", keep_any_reply, scenarios.overtaken_replies),
    NO_BOUND,
    Control("rule 4: count a heartbeat's transit", "stream.on_heartbeat", ignore_transit, scenarios.slow_streams),
    Control("rule 4: count a heartbeat's age", "memory.confirm", ignore_age, scenarios.frozen_majority, "unconfirmed"),
    Control("resumption", "stream.on_subscribed", start_afresh, scenarios.killed_leader, "reloaded"),
]
