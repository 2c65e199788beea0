"""RSS in the minute after a cache has lost most of its keys, scattered over its memory."""

import binascii
import random
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from benchmarks.driver import Rows
from benchmarks.report import Row, Spread
from benchmarks.setup import Kind
from benchmarks.targets import MIB, Nodes, Target, ask, limited
from clusters import SLOTS
from resp import encode

from .caches import FRESH_GOAL, KEPT_PART, OVER_FRESH, Scale, fresh_rss, keys_of, set_request, single, value, watch
from .pipeline import send_to_all

VALUE_SIZE = 560
# Keys for each MB of maxmemory. They nearly fill it, and none is evicted.
KEYS_A_MIB = 1400
LOWERED_PART = 5
# The time allowed for writing keys that must all expire at one moment.
FILL_KEYS_A_SECOND = 100_000
# A single replica for each shard, so that slots which move away leave the node.
UNREPLICATED = ["--cluster-copies", "1"]


@dataclass
class Loss:
    """A filled cache. `cause` returns when the minute begins; `start_fresh` starts a node to compare with."""

    target: Target
    cause: Callable[[], object]
    start_fresh: Callable[[ExitStack], Target]


def key_names(count: int) -> Iterator[bytes]:
    return (b"%08d:%d" % (number, VALUE_SIZE) for number in range(count))


def with_fates(scale: Scale) -> Iterator[tuple[bytes, bool]]:
    """Keys that nearly fill the cache, each with whether it is to stay."""
    drawn = random.Random(1)
    return ((key, drawn.random() < 1 / KEPT_PART) for key in key_names(scale.mib * KEYS_A_MIB))


def lowered(stack: ExitStack, kind: Kind, scale: Scale) -> Loss:
    target, mib = single(stack, kind, scale.mib), max(1, scale.mib // LOWERED_PART)
    send_to_all([target.port], (set_request(key) for key, _ in with_fates(scale)))
    send_to_all([target.port], (encode("TOUCH", key) for key, stays in with_fates(scale) if stays))
    return Loss(target, lambda: ask(target.port, "CONFIG", "SET", "maxmemory", f"{mib}mb"), lambda fresh: single(fresh, kind, mib))


def expired(stack: ExitStack, kind: Kind, scale: Scale) -> Loss:
    target = single(stack, kind, scale.mib)
    deadline = time.time() + 1 + scale.mib * KEYS_A_MIB / FILL_KEYS_A_SECOND
    mark = next(key_names(1))
    expiring = encode("SET", mark, value(VALUE_SIZE), "PXAT", int(deadline * 1000)).split(mark)
    send_to_all([target.port], (set_request(key) if stays else key.join(expiring) for key, stays in with_fates(scale)))
    if time.time() > deadline:
        target.notes.append("the keys expired before all were written")
    return Loss(target, lambda: time.sleep(max(0.0, deadline - time.time())), lambda fresh: single(fresh, kind, scale.mib))


def first_node(nodes: Nodes) -> Target:
    return Target(f"{nodes.name}, node 1", nodes.ports[:1], nodes.servers[:1])


def moved(stack: ExitStack, kind: Kind, scale: Scale) -> Loss:
    flags = [*limited(scale.mib), *UNREPLICATED]
    nodes = Nodes(stack, kind, flags)
    first, last = next(entry[:2] for entry in ask(nodes.port, "CLUSTER", "SLOTS") if entry[2][1] == nodes.port)
    names = key_names(scale.mib * KEYS_A_MIB * SLOTS // (last + 1 - first))
    send_to_all([nodes.port], (set_request(key) for key in names if first <= binascii.crc_hqx(key, 0) % SLOTS <= last))
    return Loss(first_node(nodes), lambda: nodes.cluster.move_slots(1, 2, first + (last - first) // KEPT_PART, last),
                lambda fresh: first_node(Nodes(fresh, kind, flags)))


# `expired` is the last to be filled, because its time runs from then.
LOSSES = {"lowered": lowered, "moved": moved, "expired": expired}


def follow(loss: Loss, scale: Scale) -> tuple[int, list[tuple[float, int]]]:
    """RSS before the loss, and its samples afterwards."""
    before = loss.target.rss()
    loss.cause()
    return before, [(seconds, rss) for seconds, (rss,) in watch(loss.target, scale.minute_s, scale)]


def losses(cases: Sequence[str], kind: Kind, scale: Scale) -> Rows:
    """The cases share one minute."""
    with ExitStack() as stack:
        filled = [LOSSES[case](stack, kind, scale) for case in cases]
        with ThreadPoolExecutor(len(filled)) as pool:
            followed = list(pool.map(lambda loss: follow(loss, scale), filled))
        held = [keys_of(loss.target) for loss in filled]
    for case, loss, (before, samples), keys in zip(cases, filled, followed, held):
        (fresh,), last = fresh_rss(loss.start_fresh, keys, scale), samples[-1][1]
        figures = {"rss_before_mib": before / MIB, "last_rss_mib": last / MIB, "fresh_rss_mib": fresh / MIB, "keys": len(keys)}
        if last <= FRESH_GOAL * fresh:
            figures["seconds_until_within_goal"] = max((seconds for seconds, rss in samples if rss > FRESH_GOAL * fresh), default=0.0)
        yield Row(case, {loss.target.name: figures}, {OVER_FRESH: Spread.of([last / fresh])}, (OVER_FRESH, "<=", FRESH_GOAL),
                  loss.target.take_notes())
