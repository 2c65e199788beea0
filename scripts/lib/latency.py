"""How long a SET of an absent key takes under each promise, as load or distance grows: for two sections of scripts/bench."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace

from delay import Delay
from measure import Case
from sections import Row, Setup, rows_of
from sides import Side, compare, only, sending, with_early_fills
from targets import Nodes, Replicated, limited
from valkey import beside_valkey

SET = Case("set", 64, 1)
# Keys to draw from for each second of a run, which begins without any: at 100,000 SETs a second, 98 % find theirs absent.
KEYS_A_SECOND = 2_500_000
# Never reached, but only a key that may be evicted is filled early.
CACHE = limited(1024)
# The load grows by connections and not by --rate: above 25,000 a second the generator's timer would be most of the latency.
CONNECTIONS = (3, 9, 24, 60, 150)
DISTANT_RATE = 5000
DISTANT_GOAL = 1.5


def start(stack: ExitStack, setup: Setup, delay: Delay | None = None) -> tuple[list[Side], list[Side]]:
    """Our sides and Valkey's, with three shards."""
    ours, theirs = Nodes(stack, CACHE, delay=delay), Replicated(stack, beside_valkey(setup)[1], CACHE, delay=delay)
    return [Side(ours), *with_early_fills(setup, ours)], [Side(theirs), Side(theirs, waits=True)]


def latency(setup: Setup) -> Iterator[Row]:
    """SET of absent keys on three shards, by more and more connections; a run takes half of --seconds."""
    counts = [count for count in CONNECTIONS if setup.wanted("latency", f"{count} connections")]  # type: ignore[operator]
    if not counts:
        return
    setup = replace(setup, seconds=setup.seconds / 2, keys=round(KEYS_A_SECOND * setup.seconds / 2))
    with ExitStack() as stack:
        ours, theirs = start(stack, setup)
        for count in counts:
            yield rows_of(f"{count} connections", compare(setup, ours + theirs, sending(setup, SET, connections=count), emptied=True))


def distant_fills(setup: Setup, delay: Delay) -> Iterator[Row]:
    """At an everyday rate, with Valkey's nodes as far apart as ours."""
    setup = replace(setup, keys=round(KEYS_A_SECOND * setup.seconds))
    with ExitStack() as stack:
        ours, theirs = start(stack, setup, delay)
        samples = compare(setup, ours + theirs, sending(setup, SET, "--rate", DISTANT_RATE), emptied=True)
    for side in ours:
        goal = (f"p50_us / {theirs[0].name}", "<=", DISTANT_GOAL) if side.early else None
        yield rows_of(f"{'early ' if side.early else ''}fills, {delay.ms} ms each way", only(samples, side, *theirs), goal)
