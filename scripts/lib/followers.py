"""How soon clients that track keys at followers hear of a write: a section of scripts/bench."""

import contextlib
import random
import time

from clusters import SlotcastCluster
from measure import Spread
from resp import Connection
from sections import Row

# Its slots are node 1's.
TAG = "{b}"
# Writes right before the one that is timed. After some, one follower gets its entries gathered.
BEFORE = {"a single write": 0, "the last of 20 writes": 19}
GOAL_MS = 3


def tracker(stack, port):
    """A connection that is told of the timed key."""
    told, asking = (stack.enter_context(Connection(port)) for _ in range(2))
    asking.call("CLIENT", "TRACKING", "ON", "REDIRECT", told.call("CLIENT", "ID"), "BCAST", "PREFIX", f"{TAG}timed")
    told.call("SUBSCRIBE", "__redis__:invalidate")
    return told


def delay_ms(writer, trackers, before):
    # At any point between two ticks of the nodes' timers.
    time.sleep(random.uniform(0.002, 0.004))
    for _ in range(before):
        writer.call("SET", f"{TAG}other", "value")
    writer.call("SET", f"{TAG}timed", "value")
    acknowledged = time.perf_counter()
    for told in trackers:
        told.read()
    return (time.perf_counter() - acknowledged) * 1000


def followers(setup):
    """From a write's acknowledgement until both followers have pushed it, when no write comes after it."""
    cases = [case for case in BEFORE if setup.wanted("followers", case)]
    if not cases:
        return
    with SlotcastCluster() as cluster, contextlib.ExitStack() as stack:
        writer = stack.enter_context(Connection(cluster.port(1)))
        # With a shard's first write its history begins, and trackers would be told to drop everything.
        writer.call("SET", f"{TAG}other", "value")
        time.sleep(1)
        trackers = [tracker(stack, cluster.port(node)) for node in (2, 3)]
        for case in cases:
            delays, end = [], time.monotonic() + setup.rounds * setup.seconds
            while time.monotonic() < end:
                delays.append(delay_ms(writer, trackers, BEFORE[case]))
            p50, p99 = (sorted(delays)[len(delays) * part // 100] for part in (50, 99))
            ratio = f"p99 / {GOAL_MS} ms"
            yield Row(case, {"slotcast": {"p50_ms": p50, "p99_ms": p99}}, {ratio: Spread.of([p99 / GOAL_MS])}, (ratio, "<=", 1.0))
