"""A full cache under loads that last through its snapshots.

Every run has a fresh deployment and the machine to itself. No run is repeated or left out.
"""

from benchmarks.driver import Rows, noting_failure, take_turns
from benchmarks.report import Row, Sample, say
from benchmarks.setup import Setup

from .cases import CASES, Case, Deployment
from .report import Runs, row_of, table
from .runs import run_once


def runs_for(setup: Setup, cases: list[Case]) -> Runs:
    """The runs that these cases of one load need. A deployment runs once a round, however many of them it serves."""
    workload = cases[0].workload
    restarted = {each for case in cases if case.figure == "restart_s" for each in (case.ours, case.peer)}

    def run(deployment: Deployment, number: int) -> Sample:
        done = run_once(setup, deployment, workload, deployment in restarted)
        figures = [f"{done['per_second']:,.0f}/s, p99 {done['p99_us'] / 1000:.1f} ms", *done["notes"]]
        say(f"{workload.name}, round {number}, {deployment.name}: {'; '.join(figures)}")
        return done

    return take_turns(setup.rounds, (each for case in cases for each in case.deployments(bool(setup.options.earlier))), run)


def lasting(setup: Setup) -> Rows:
    """Three shards with a full cache beside a Valkey Cluster, each alone on the machine and in turn."""
    wanted = [case for case in CASES if setup.wants(f"{case.name} {case.group}")]
    rows: dict[Case, Row] = {}
    failures: list[str] = []
    for workload in dict.fromkeys(case.workload for case in wanted):
        cases = [case for case in wanted if case.workload == workload]
        with noting_failure(workload.name, failures):
            runs = runs_for(setup, cases)
            for case in cases:
                rows[case] = row_of(case, runs)
                yield rows[case]
    if rows:
        print(f"\n{table(setup, [(case, rows[case]) for case in wanted if case in rows])}")
    if failures:
        raise RuntimeError("\n".join(failures))
