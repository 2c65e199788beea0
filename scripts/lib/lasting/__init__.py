"""A full cache under loads that last through its snapshots: the sections `lasting` and `stages` of scripts/bench.

Every run has a fresh deployment and the machine to itself. No run is repeated or left out.
"""

import subprocess
from collections.abc import Iterator

from sections import Row, Setup

from .cases import CASES, Case
from .report import Runs, row_of, table
from .runs import run
from .stages import stages

__all__ = ["ROUNDS", "SECONDS", "lasting", "stages"]

SECONDS = 60.0
ROUNDS = 3


def take_turns(setup: Setup, cases: list[Case]) -> Runs:
    """The runs that these cases of one load need. A deployment runs once a round, however many of them it serves."""
    workload = cases[0].workload
    deployments = list(dict.fromkeys(each for case in cases for each in case.deployments(setup.earlier is not None)))
    restarted = {each for case in cases if case.figure == "restart_s" for each in (case.ours, case.peer)}
    runs: Runs = {deployment: [] for deployment in deployments}
    for turn in range(setup.rounds):
        first = turn % len(deployments)
        for deployment in deployments[first:] + deployments[:first]:
            done = run(setup, deployment, workload, deployment in restarted)
            runs[deployment].append(done)
            figures = [f"{done.per_second:,.0f}/s, p99 {done.p99_us / 1000:.1f} ms", *done.notes]
            setup.say(f"{workload.name}, round {turn + 1}, {deployment.name}: {'; '.join(figures)}")  # type: ignore[operator]
    return runs


def lasting(setup: Setup) -> Iterator[Row]:
    """Three shards with a full cache beside a Valkey Cluster, each alone on the machine and in turn."""
    wanted = [case for case in CASES if setup.wanted("lasting", f"{case.name} {case.group}")]  # type: ignore[operator]
    rows: dict[Case, Row] = {}
    failures = []
    for workload in dict.fromkeys(case.workload for case in wanted):
        cases = [case for case in wanted if case.workload == workload]
        try:
            runs = take_turns(setup, cases)
        except (OSError, RuntimeError, subprocess.SubprocessError) as error:
            # The whole table takes hours, so the other loads still run.
            failures.append(f"{workload.name} was not measured: {error}")
            setup.say(failures[-1])  # type: ignore[operator]
            continue
        for case in cases:
            rows[case] = row_of(case, runs)
            yield rows[case]
    if rows:
        print(f"\n{table(setup, [(case, rows[case]) for case in wanted if case in rows])}")
    if failures:
        raise RuntimeError("\n".join(failures))
