"""Interleaved rounds between deployments, each of which may take part with several promises for its writes."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from measure import CONNECTIONS, Load, Sample, observed
from resp import ReplyError
from sections import Setup
from targets import QUIET_CORES, Target, ask

# A run that the other deployments disturb so often counts all the same; its row then notes the foreign load.
MOST_RUNS = 3

Report = dict[str, Any]
Samples = dict[str, list[Sample]]


@dataclass(frozen=True)
class Side:
    """A deployment, and when it acknowledges a write: by default, after `WAIT 1`, or under `fill-ack leader`."""

    target: Target
    waits: bool = False
    early: bool = False

    @property
    def name(self) -> str:
        return self.target.name + (", WAIT 1" if self.waits else "") + (", early fills" if self.early else "")

    @property
    def flags(self) -> list[str]:
        """For the load generator."""
        return ["--wait", "1"] if self.waits else []


def with_early_fills(setup: Setup, target: Target) -> list[Side]:
    """That side, or none if the binary, an older one for instance, does not know the directive."""
    try:
        ask(target.port, "CONFIG", "SET", "fill-ack", "quorum")
    except ReplyError as error:
        setup.say(f"early fills are not measured: {error}")  # type: ignore[operator]
        return []
    return [Side(target, early=True)]


def sending(setup: Setup, case: object, *flags: object, connections: int = CONNECTIONS) -> Callable[[Side], Report]:
    """A run of `case` for `compare`."""
    def run(side: Side) -> Report:
        load = Load(setup.load_binary, side.target.load_cores, [*flags, *side.flags], connections)
        return load.run(side.target.port, case, setup.keys, setup.seconds, side.target.clustered)

    return run


def fill(setup: Setup, targets: Sequence[Target]) -> None:
    for target in targets:
        Load(setup.load_binary, target.load_cores).fill(target.port, setup.keys, 64, target.clustered)
    for target in targets:
        target.settle()


def undisturbed(side: Side, others: set[Target], run: Callable[[Side], Report], emptied: bool) -> Sample:
    """A run while the `others` are idle. slotcast begins postponed snapshots seconds after its own run, which would slow its peer."""
    for _ in range(MOST_RUNS):
        if emptied:
            side.target.tell("FLUSHALL", "SYNC")
            side.target.settle()
        began, before = time.monotonic(), {other: other.cpu_seconds() for other in others}
        sample: Sample = observed(side.target.pids, partial(run, side))
        busy = [other for other in others if other.cpu_seconds() - before[other] > QUIET_CORES * (time.monotonic() - began)]
        if not busy:
            break
        for other in busy:
            other.settle()
    return sample


def compare(setup: Setup, sides: list[Side], run: Callable[[Side], Report], emptied: bool = False) -> Samples:
    """One run per side in each round, in rotating order. With `emptied`, every run begins without keys."""
    samples: Samples = {side.name: [] for side in sides}
    for turn in range(setup.rounds):
        first = turn % len(sides)
        for side in sides[first:] + sides[:first]:
            if side.early:
                side.target.tell("CONFIG", "SET", "fill-ack", "leader")
            others = {other.target for other in sides if other.target.pids != side.target.pids}
            samples[side.name].append(undisturbed(side, others, run, emptied))
            if side.early:
                side.target.tell("CONFIG", "SET", "fill-ack", "quorum")
    return samples


def only(samples: Samples, *sides: Side) -> Samples:
    return {side.name: samples[side.name] for side in sides}
