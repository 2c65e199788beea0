"""Runs the table of behaviour on every near cache, against three real nodes. README.md describes the table."""

import asyncio
import contextlib
import itertools
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from caches import PROBES, Caches
from cases import Variant, read_cases
from clusters import ROOT, SlotcastCluster
from driver import started
from resp import ask
from steps import Execution

HERE = Path(__file__).resolve().parent
KINDS = ["rust", "node", "threads", "asyncio"]
RUST_DRIVER = "slotcast-near-cache-driver"
# Cases mostly wait, and what costs time is an open cache. So many run at once that share their caches, and that have their own.
SHARING_AT_ONCE = 64
OTHERS_AT_ONCE = 20
# Cases begin at least so far apart, so that their steps and expiries do not all coincide.
SPACING_S = 0.03


def variants_of(kinds: list[str]) -> Iterator[Variant]:
    rows = [line.split() for line in (HERE / "features.txt").read_text().splitlines() if not line.startswith("#")]
    kinds_with = {feature: set(having) for feature, *having in rows}
    # The stale cases, the outages and the idle caches wait longest, so they begin first.
    for file in sorted((HERE / "table").glob("*.txt"), key=lambda file: (file.stem not in ("stale", "outages", "closing", "fleet"), file)):
        for case in read_cases(file):
            able = [kind for kind in kinds if all(kind in kinds_with[feature] for feature in case.needs)]
            for a, b in itertools.permutations(able, 2) if case.is_mixed else zip(able, able):
                yield Variant(case, a, b, is_policy_in_calls=False)
                if case.policy:
                    yield Variant(case, a, b, is_policy_in_calls=True)


def rust_driver() -> Path:
    if given := os.environ.get("SLOTCAST_NEAR_DRIVER"):
        return Path(given)
    subprocess.run(["cargo", "build", "--locked", "--quiet", "--package", RUST_DRIVER], cwd=ROOT, check=True)
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug" / RUST_DRIVER


def driver_command(kind: str) -> list[str | Path]:
    if kind == "rust":
        return [rust_driver()]
    if kind == "node":
        return ["node", HERE / "drivers/node.mjs"]
    return ["env", f"PYTHONPATH={ROOT}/clients/python/src", sys.executable, HERE / "drivers/python.py", kind]


async def run_spaced(executions: list[Execution], at_once: int) -> dict[Variant, str | None]:
    room = asyncio.Semaphore(at_once)
    tasks = {}
    for execution in executions:
        await room.acquire()
        tasks[execution.variant] = task = asyncio.create_task(execution.run())
        task.add_done_callback(lambda _: room.release())
        await asyncio.sleep(SPACING_S)
    return {variant: await task for variant, task in tasks.items()}


async def run_all(variants: list[Variant], commands: dict[str, list[str | Path]], ports: list[int]) -> dict[Variant, str | None]:
    async with contextlib.AsyncExitStack() as stack:
        drivers = {kind: await stack.enter_async_context(started(command)) for kind, command in commands.items()}
        caches = Caches(drivers, ports)
        executions = [Execution(number, variant, caches) for number, variant in enumerate(variants)]
        sharing = [execution for execution in executions if execution.case.can_share_caches]
        others = [execution for execution in executions if not execution.case.can_share_caches]
        return await run_spaced(sharing, SHARING_AT_ONCE) | await run_spaced(others, OTHERS_AT_ONCE)


@pytest.fixture(scope="module")
def failures(selected):
    """Why each variant has failed, or None. They run together, because they share drivers and caches."""
    variants = selected("variant")
    commands = {kind: driver_command(kind) for kind in KINDS if any(kind in (variant.a, variant.b) for variant in variants)}
    with SlotcastCluster("--cluster-shards 3", plain=True, own_session=True) as cluster:
        cluster.wait_all_home()
        ports = [cluster.standalone_port(node) for node in (1, 2, 3)]
        for probe in PROBES:
            ask(ports[0], "SET", probe, "0")
        return asyncio.run(run_all(variants, commands, ports))


@pytest.mark.parametrize("variant", list(variants_of(KINDS)), ids=str)
def test_case(variant, failures):
    if failure := failures[variant]:
        pytest.fail(failure, pytrace=False)
