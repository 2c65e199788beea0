"""How much of a node's CPU time goes to stages that run one task at a time. The largest one bounds what more cores can gain."""

from collections import defaultdict
from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import Row, Spread
from benchmarks.setup import Setup
from benchmarks.targets import Target, cpu_us, info

from .cases import DEFAULT, SET_1K_P16
from .generators import fill_cache, send_workload
from .runs import deploy, error_notes

PREFIX = "stage_cpu_us_"
METERING = {"SLOTCAST_METER_STAGES": "1"}
LARGEST = "largest stage / node's CPU"
CASES = {"12-shards": (12, (LARGEST, "<=", 0.10)), "3-shards": (3, None)}
SHOWN = 3


def read_meters(target: Target) -> list[tuple[float, dict[str, int]]]:
    """For each node, the CPU time of its process and of each stage so far, in µs."""
    nodes = []
    for port, pid in zip(target.ports, target.pids, strict=True):
        stages = {name.removeprefix(PREFIX): int(value) for name, value in info(port, "cpu").items() if name.startswith(PREFIX)}
        if not stages:
            raise RuntimeError(f"INFO cpu has no line {PREFIX}<name> under SLOTCAST_METER_STAGES=1: this server meters no stages")
        nodes.append((cpu_us(pid), stages))
    return nodes


def shares(setup: Setup, shards: int, notes: list[str]) -> dict[str, float]:
    """Of one run. Each stage's share is that on the node where it is largest."""
    with ExitStack() as stack:
        target = deploy(stack, setup, DEFAULT, shards, METERING)
        notes += error_notes(fill_cache(setup, target, SET_1K_P16), "while filling")
        before = read_meters(target)
        notes += error_notes(send_workload(setup, target, SET_1K_P16), "under the load")
        after = read_meters(target)
    largest: dict[str, float] = defaultdict(float)
    for (cpu_before, stages_before), (cpu_after, stages_after) in zip(before, after, strict=True):
        for name, spent in stages_after.items():
            largest[name] = max(largest[name], (spent - stages_before.get(name, 0)) / (cpu_after - cpu_before))
    if not any(largest.values()):
        raise RuntimeError("no stage in INFO cpu has used any CPU time under the load")
    return largest


def stages(setup: Setup) -> Rows:
    """The largest serial stages' shares of a node's CPU, while SETs of 1 KiB at pipeline 16 evict from a full cache."""
    for case, (shards, goal) in setup.wanted(CASES).items():
        notes: list[str] = []
        rounds = [shares(setup, shards, notes) for _ in range(setup.rounds)]
        percent = {name: 100 * Spread.of([each.get(name, 0) for each in rounds]).median for name in set().union(*rounds)}
        shown = {name: percent[name] for name in sorted(percent, key=percent.__getitem__, reverse=True)[:SHOWN]}
        largest = Spread.of([max(each.values()) for each in rounds])
        yield Row(case, {"% of a node's CPU": shown}, {LARGEST: largest}, notes=notes, further_goals=(goal,))
