"""One run: a fresh deployment is filled, takes a load, and is looked at."""

from dataclasses import dataclass, field

from measure import FOREIGN_LIMIT, observed
from sections import Setup
from sides import Report
from targets import COPIES, Replicated, peak_rss

from .cases import VALKEY_FILES, Deployment, Workload
from .deployments import ThreeNodes, running
from .generators import fill, send
from .snapshots import watching


@dataclass
class Run:
    """`per_second` counts successes. `peak_rss_mib` is that of one copy of the cache: a node, or three of Valkey's processes."""

    per_second: float
    p99_us: float
    cpu_us: float
    peak_rss_mib: float
    errors: int
    # For each second: operations, errors, p99_us, and whether a snapshot was being written.
    timeline: list[Report]
    notes: list[str] = field(default_factory=list)
    restart_s: float | None = None


def error_notes(report: Report, when: str) -> list[str]:
    return [f"{report['errors']:,} error replies {when}, first: {report['first_error']}"] if report["errors"] else []


def marked(report: Report, snapshot_moments: list[float]) -> list[Report]:
    """The generator's timeline with the snapshots; a stock program gives none."""
    if "timeline" not in report:
        return []
    busy = {(moment - report["began"]) // 1 for moment in snapshot_moments}
    return [{**second, "snapshot": number in busy} for number, second in enumerate(report["timeline"])]


def run(setup: Setup, deployment: Deployment, workload: Workload, restarts: bool) -> Run:
    """If it `restarts`, a slotcast node is killed as soon as the load is over."""
    with running(setup, deployment) as target:
        filled = fill(setup, target.port, workload)
        report: Report = {}

        def measured() -> Report:
            report.update(send(setup, target.port, workload))
            return report

        with watching(target.ports) as moments:
            sample = observed(target.pids, measured)
        result = Run(max(report["operations"] - report["errors"], 0) / report["seconds"], sample.p99_us, sample.cpu_us,
                     sum(map(peak_rss, target.pids)) / COPIES / 2**20, filled["errors"] + report["errors"], marked(report, moments),
                     error_notes(filled, "while filling") + error_notes(report, "under the load"))
        # The children that rewrite an append-only file would count as other programs.
        if sample.foreign > FOREIGN_LIMIT and deployment != VALKEY_FILES:
            result.notes.append(f"other programs and the kernel used {sample.foreign:.0%} of the machine")
        if isinstance(target, Replicated) and target.count_syncs() != target.syncs:
            result.notes.append("a replica lost its connection and had to sync again")
        if isinstance(target, ThreeNodes) and restarts:
            result.restart_s = target.restart_seconds()
        return result
