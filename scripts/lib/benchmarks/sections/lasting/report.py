"""From the runs of one load to its cases' rows, and from all rows to a table."""

import statistics
from dataclasses import dataclass, field

from benchmarks.report import Row, Sample, markdown, medians, ratio
from benchmarks.setup import Setup

from .cases import CACHE_MIB, VALKEY, VALKEY_FILES, Case, Deployment, scaled

Runs = dict[Deployment, list[Sample]]

SPEED = ("per_second", "p99_us", "cpu_us")
UNITS = {"per_second": "{:,.0f} a second", "p99_us": "p99 {:,.0f} µs", "peak_rss_mib": "peak RSS {:,.0f} MB",
         "restart_s": "restart {:.1f} s"}
HEADINGS = ["case", "slotcast", "over Valkey", "over Valkey with files", "over earlier", "goal", "error replies"]


@dataclass
class TimedRow(Row):
    """`timelines` has each deployment's seconds in one round: that with the median ratio to the goal's peer."""

    timelines: dict[str, list[Sample]] = field(default_factory=dict)


def peers_of(case: Case) -> list[Deployment]:
    """In the order of the table's columns."""
    return [VALKEY, VALKEY_FILES, case.ours.earlier]


def figures_of(runs: list[Sample], names: tuple[str, ...]) -> dict[str, float]:
    figures = medians(runs, names)
    if names == SPEED and runs[0]["timeline"]:
        figures["seconds_with_snapshot"] = statistics.median(sum(second["snapshot"] for second in run["timeline"]) for run in runs)
    return figures | {"errors": sum(run["errors"] for run in runs)}


def median_round(ours: list[Sample], theirs: list[Sample], figure: str) -> int:
    """Its index."""
    rounds = sorted(range(len(ours)), key=lambda at: ours[at][figure] / (theirs[at][figure] or 1))
    return rounds[(len(rounds) - 1) // 2]


def row_of(case: Case, runs: Runs) -> TimedRow:
    """It has ratios to all peers that have run, also for another case. A goal over a peer that has not is left out."""
    peers = [peer for peer in peers_of(case) if peer in runs and case.figure in runs[peer][0]]
    sides, names = [case.ours, *peers], SPEED if case.figure in SPEED else (case.figure,)
    row = TimedRow(case.name, {side.name: figures_of(runs[side], names) for side in sides},
                   {f"{name} / {peer.name}": ratio(runs[case.ours], runs[peer], name) for peer in peers for name in names})
    if case.peer in peers:
        row.goal = (f"{case.figure} / {case.peer.name}", *case.goal)
    row.notes = [f"{side.name}, round {number}: {note}" for side in sides for number, run in enumerate(runs[side], 1) for note in run["notes"]]
    if names == SPEED and runs[case.ours][0]["timeline"]:
        shown = median_round(runs[case.ours], runs[case.peer if case.peer in peers else peers[0]], case.figure)
        row.timelines = {side.name: runs[side][shown]["timeline"] for side in sides}
    return row


def cells(case: Case, row: Row) -> list[str]:
    spreads = [row.ratios.get(f"{case.figure} / {peer.name}") for peer in peers_of(case)]
    sense, limit = case.goal
    verdict = "needs --earlier" if not row.goal else "**missed**" if row.misses(row.goal) else "met"
    errors = [f"{side}: {figures['errors']:,}" for side, figures in row.figures.items() if figures["errors"]]
    return [case.name, UNITS[case.figure].format(row.figures[case.ours.name][case.figure]),
            *(spread.text("–") if spread else "" for spread in spreads),
            f"{'≥' if sense == '>=' else '≤'} {limit:g} over {case.peer.name}: {verdict}", "; ".join(errors) or "0"]


def table(setup: Setup, rows: list[tuple[Case, Row]]) -> str:
    """In Markdown, below a line that says how it was measured."""
    method = f"A cache of {scaled(setup, CACHE_MIB)} MB; rounds: {setup.rounds} of {setup.seconds:g} s. Ratios: median (lowest–highest)."
    return f"{method}\n\n{markdown(HEADINGS, (cells(case, row) for case, row in rows))}"
