"""How long a SET takes under each promise, as load or distance grows."""

import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from benchmarks.delay import Delay
from benchmarks.driver import Case, Rows, Side, Sides, compare, drive, drive_apart, judged, sample, sample_all, sides_of, take_turns
from benchmarks.report import SPEED, Row, Sample, compared, medians, say
from benchmarks.sections.replicated import ONE_KEY, P50, SET, with_wait
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Replicated, Target, limited
from clusters import MASTERS
from resp import Connection, ReplyError, encode

# Keys to draw from for each second of a run, which begins without any: at 100,000 SETs a second, 98 % find theirs absent.
KEYS_A_SECOND = 2_500_000
# Never reached, but only a key that may be evicted is filled early.
CACHE = limited(1024)
EARLY = ", early fills"
# The load grows by connections and not by --rate: above 25,000 a second the generator's timer would be most of the latency.
LATENCY = {f"{count} connections": Case(SET | {"connections": count}, undisturbed=True, emptied=True) for count in (3, 9, 24, 60, 150)}
DISTANT_FILLS = Case(SET | {"rate": 5000}, (P50, "<=", 1.5), undisturbed=True, emptied=True)
DELAYS_MS = {f"{ms} ms": ms for ms in (0, 0.2, 1, 10)}
# The fewest connections are one for each node: writers that are alone with their shard.
WRITERS = {f"{count} connections, p{pipeline}": Case(SET | {"connections": count, "pipeline": pipeline})
           for count, pipeline in ((MASTERS, 1), (50, 1), (50, 16))}


def with_early_fills(nodes: Target) -> Sides:
    """Without and with `fill-ack leader`, unless the binary, an older one for instance, does not know the directive."""
    @contextmanager
    def early() -> Iterator[None]:
        nodes.tell("CONFIG", "SET", "fill-ack", "leader")
        yield
        nodes.tell("CONFIG", "SET", "fill-ack", "quorum")

    try:
        nodes.call("CONFIG", "SET", "fill-ack", "quorum")
    except ReplyError as error:
        say(f"early fills are not measured: {error}")
        return sides_of([nodes])
    return {nodes.name: Side(nodes), nodes.name + EARLY: Side(nodes, during=early)}


def all_promises(stack: ExitStack, setup: Setup, delay: Delay | None = None) -> Sides:
    nodes = Nodes(stack, setup.ours, CACHE, delay=delay)
    peer = Replicated(stack, setup.valkey(), CACHE, delay=delay)
    return with_early_fills(nodes) | with_wait(peer)


def latency(setup: Setup) -> Rows:
    """SET of absent keys on three shards, by more and more connections; a run takes half of --seconds."""
    return drive(replace(setup, seconds=setup.seconds / 2, keys=round(KEYS_A_SECOND * setup.seconds / 2)), LATENCY, all_promises, compare)


def distant_fills(setup: Setup, _name: str, ms: float, stack: ExitStack) -> Rows:
    """At an everyday rate, with Valkey's nodes as far apart as ours."""
    sides = all_promises(stack, setup, setup.delay(ms))
    samples = sample_all(replace(setup, keys=round(KEYS_A_SECOND * setup.seconds)), DISTANT_FILLS, sides)
    *ours, peer, waiting = sides
    for side in ours:
        row = judged(f"fills, {ms} ms each way", DISTANT_FILLS, samples, [side, peer, waiting])
        yield replace(row, case=f"early {row.case}") if side.endswith(EARLY) else replace(row, goal=None)


def distant_writes(setup: Setup, name: str, ms: float, stack: ExitStack) -> Row:
    side = Side(Nodes(stack, setup.ours, delay=setup.delay(ms)))
    figures = {writers: medians([sample(setup, case, side)], (*SPEED, "foreign")) for writers, case in WRITERS.items()}
    return Row(f"{name} each way", figures, {})


def distance(setup: Setup) -> Rows:
    """Replicated SET of 64 B while everything between two nodes takes so long each way: one writer a node, then many; fills beside Valkey."""
    yield from drive_apart(setup, {"fills 1 ms": 1}, distant_fills)
    yield from drive_apart(setup, DELAYS_MS, distant_writes)


def waited(target: Target, seconds: float) -> Sample:
    """The median time of a SET and a WAIT for both replicas, sent together."""
    requests = encode("SET", ONE_KEY, "x") + encode("WAIT", 2, 0)
    times = []
    with Connection(target.port_of(ONE_KEY)) as connection:
        end = time.monotonic() + seconds
        while (begun := time.monotonic()) < end:
            connection.send(requests)
            if (replies := [connection.read(), connection.read()]) != ["OK", 2]:
                raise RuntimeError(f"SET and WAIT are answered {replies}")
            times.append((time.monotonic() - begun) * 1e6)
    return {"p50_us": statistics.median(times)}


def wait(setup: Setup) -> Rows:
    """One client's SET with WAIT 2 on three shards, beside a Valkey Cluster."""
    def measure(setup: Setup, name: str, goal: float, stack: ExitStack) -> Row:
        sides = sides_of([Nodes(stack, setup.ours), peer := Replicated(stack, setup.valkey())])
        samples = take_turns(setup.rounds, sides, lambda side, _: waited(sides[side].target, setup.seconds), rotates=False)
        return compared(name, samples, ["p50_us"], (f"p50_us / {peer.name}", "<=", goal))

    return drive_apart(setup, {"SET WAIT": 2.0}, measure)
