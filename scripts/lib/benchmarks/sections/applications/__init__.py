"""What applications get at the standalone port."""

import statistics
from collections.abc import Sequence
from dataclasses import replace

from benchmarks.driver import Rows, noting_failure, take_turns
from benchmarks.report import Row, Sample, Spread, markdown, medians, ratio, say
from benchmarks.setup import Setup

from .runs import Layout, run_application

DELAYS_MS = (0, 0.5)
LOADS = ("bullmq", "bullmq-aged", "bullmq-tagged", "list-queue", "stream-queue", "limiter", "window", "sessions", "cache", "set-publish")
SIDES = ("leader", "follower")
# For all loads on one shard, by summary and delay: at the leader and at a follower.
GOALS = {("worst", 0): (0.4, 0.3), ("geometric mean", 0): (0.8, 0.6), ("worst", 0.5): (0.3, 0.2), ("geometric mean", 0.5): (0.5, 0.35)}
# For each load with --beside-shards: a numbered database is to cost no more on several shards than on one.
BESIDE_SHARDS_GOAL = 0.9


def over_valkey(side: str) -> str:
    return f"{side} / valkey"


def measured(setup: Setup, layout: Layout, load: str, case: str) -> Row:
    sides = setup.options.sides
    notes = []
    if shards := setup.options.beside_shards:
        peers = {side: f"{side} of {shards} shard(s)" for side in sides}
        ways = {peers[side]: (side, setup.ours.binary, replace(layout, shards=shards)) for side in sides}
    else:
        valkey = setup.valkey()
        notes += [] if valkey.name == "valkey" else [f"{valkey.name} stands in for Valkey"]
        peers = dict.fromkeys(sides, "valkey")
        ways = {"valkey": ("valkey", valkey.binary, layout)}
    ways |= {side: (side, setup.ours.binary, layout) for side in sides}

    def run(side: str, number: int) -> Sample:
        done = run_application(*ways[side], load, setup.seconds)
        title = f"{case}, round {number}, {side}"
        say(f"{title}: {done['per_second']:,.0f}/s, {done['cpu_us']:.0f} µs CPU/op, {done['errors']} errors")
        if done["errors"]:
            notes.append(f"{title}: {done['errors']} errors, first: {done['firstError']}")
        return done

    runs = take_turns(setup.rounds, ways, run)
    ratios = {f"{side} / {peer}": ratio(runs[side], runs[peer], "per_second") for side, peer in peers.items()}
    return Row(case, {side: medians(rounds, ("per_second", "cpu_us")) for side, rounds in runs.items()}, ratios, notes=notes,
               further_goals=tuple((name, ">=", BESIDE_SHARDS_GOAL) for name in ratios if shards))


def summary(name: str, rows: Sequence[Row], delay_ms: float, has_goals: bool) -> Row:
    """Over the loads' medians. Its spread is the same figure over their lowest rounds, and over their highest."""
    ratios = {}
    for side in rows[0].ratios:
        columns = [[getattr(row.ratios[side], part) for row in rows] for part in ("median", "low", "high")]
        ratios[side] = Spread(*(min(column) if name == "worst" else statistics.geometric_mean(column) for column in columns))
    limits = GOALS.get((name, delay_ms), ()) if has_goals else ()
    goals = tuple((side, ">=", limit) for side, limit in zip(map(over_valkey, SIDES), limits) if side in ratios)
    return Row(f"{name} {delay_ms:g}ms", {}, ratios, further_goals=goals)


def table(rows: Sequence[Row]) -> str:
    peer = next(iter(rows[0].figures))
    headings = ["load", "each link, each way", f"{peer.capitalize()}, a second", *rows[0].ratios]
    lines = []
    for row in rows:
        load, _, delay = row.case.rpartition(" ")
        rate = f"{row.figures[peer]['per_second']:,.0f}" if row.figures else ""
        lines.append([load, delay.replace("ms", " ms"), rate, *(spread.text("–") for spread in row.ratios.values())])
    return "\n".join([markdown(headings, lines), "", *(note for row in rows for note in row.notes)])


def applications(setup: Setup) -> Rows:
    """Node applications at the standalone port, beside a Valkey primary with two replicas or --beside-shards; every run has fresh servers."""
    loads = [load for load in LOADS if setup.wants(load)]
    if not loads:
        return
    failures: list[str] = []
    for count in setup.options.shards or [1]:
        all_rows = []
        for delay_ms in setup.options.link_ms:
            layout = Layout(count, setup.options.database, setup.delay(delay_ms) if delay_ms else None)
            rows = []
            for load in loads:
                with noting_failure(case := f"{load} {delay_ms:g}ms", failures):
                    rows.append(measured(setup, layout, load, case))
                    yield rows[-1]
            all_rows += rows
            if len(rows) == len(loads):
                for name in ("worst", "geometric mean"):
                    all_rows.append(summary(name, rows, delay_ms, count == 1 and len(loads) == len(LOADS)))
                    yield all_rows[-1]
        if all_rows:
            print(f"\n{count} shard(s), database {setup.options.database}:\n\n{table(all_rows)}")
    if failures:
        raise RuntimeError("\n".join(failures))
