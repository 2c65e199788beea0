"""A million keys that expire at the same moment: how soon they are gone, and what others notice of it."""

import time
from collections.abc import Callable
from contextlib import ExitStack

from benchmarks.driver import Rows, drive_apart
from benchmarks.generator import EVICTING, Generator
from benchmarks.report import Row, Spread
from benchmarks.setup import Kind, Setup
from benchmarks.targets import Nodes, Single, Target

from .loads import SEEDS, send_seeded

EXPIRING = 1_000_000
# The first keys stay: the others read and write those.
STAYING = 10_000
VALUE = 64
# Of GET, and of SET. At full speed the others would wait for each other, and their p99 say nothing about expiry.
OTHERS_RATE = 5_000
GONE_GOAL_S = 5.0
P99_GOAL_MS = 10.0
WATCHED = 10  # seconds at most, for each that a round takes
POLL_S = 0.05
SETTLE_S = 5


def fill(setup: Setup, target: Target, keys: int, *options: object) -> float:
    """Writes the first `keys`; gives the seconds that took."""
    request = ["SET", "key:############", "v" * VALUE, *options]
    return float(send_seeded(setup, target, {"op": "fill", "pipeline": 64, "keys": keys, "request": request})["seconds"])


def arm(setup: Setup, target: Target) -> float:
    """Writes the keys; gives the moment at which they expire, by the wall clock."""
    # The moment is named before the keys are written, so a first filling finds out how long that takes.
    took = fill(setup, target, STAYING + EXPIRING)
    moment = time.time() + 2 * took + SETTLE_S
    fill(setup, target, STAYING + EXPIRING, "PXAT", round(moment * 1000))
    fill(setup, target, STAYING)
    target.settle()
    return moment


def removed(target: Target) -> int:
    """By both counts, since DBSIZE might leave out keys that are due but still take memory."""
    return min(STAYING + EXPIRING - target.keys(), target.counted("expired_keys"))


def watch(setup: Setup, case: str, start: Callable[[ExitStack, Kind], Target], stack: ExitStack) -> Row:
    target = start(stack, setup.ours)
    moment = arm(setup, target)
    load = {"keys": STAYING, "value": VALUE, "rate": OTHERS_RATE, "gated": True}
    others = {op: Generator(stack, setup, target, {"op": op.lower(), "seed": next(SEEDS), **load}) for op in ("GET", "SET")}
    if time.time() > moment:
        raise RuntimeError(f"{case}: the keys were due before {target.name} had taken them all and was quiet")
    time.sleep(max(0.0, moment - time.time()))
    for generator in others.values():
        generator.begin()
    gone, seconds = 0, 0.0
    while gone < EXPIRING and seconds < WATCHED * setup.seconds:
        time.sleep(POLL_S)
        gone, seconds = removed(target), time.time() - moment
    reports = {op: generator.finish(EVICTING) for op, generator in others.items()}
    if reports["GET"]["misses"]:
        raise RuntimeError(f"{case}: {reports['GET']['misses']} keys without a TTL were missing")
    if gone < EXPIRING:
        target.notes.append(f"only {gone:,} keys were gone after {seconds:.0f} s: the time for all is extrapolated")
        seconds *= EXPIRING / max(gone, 1)
    p99_ms = {op: report["p99_us"] / 1000 for op, report in reports.items()}
    figures = {"seconds": seconds} | {f"{op.lower()}_p99_ms": ms for op, ms in p99_ms.items()}
    ratios = {f"seconds / {GONE_GOAL_S:g}": Spread.of([seconds / GONE_GOAL_S])}
    ratios |= {f"p99 of {op} / {P99_GOAL_MS:g} ms": Spread.of([ms / P99_GOAL_MS]) for op, ms in p99_ms.items()}
    return Row(case, {target.name: figures}, ratios, notes=target.take_notes(), further_goals=tuple((name, "<=", 1.0) for name in ratios))


def expiry(setup: Setup) -> Rows:
    return drive_apart(setup, {"expiry-single": Single, "expiry-cluster": Nodes}, watch)
