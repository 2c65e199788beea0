"""What applications get at the standalone port: the section `applications` of scripts/bench."""

import statistics
from collections.abc import Iterator, Sequence

from delay import Delay, build_proxy
from measure import Spread, median_of, ratio
from sections import Row, Setup
from valkey import beside_valkey

from .runs import Layout, Run, run

SECONDS = 20.0
ROUNDS = 3
DELAYS_MS = (0, 0.5)
LOADS = ("bullmq", "bullmq-aged", "bullmq-tagged", "list-queue", "stream-queue", "limiter", "window", "sessions", "cache", "set-publish")
SIDES = ("leader", "follower")
# For all loads on one shard, by summary and delay: at the leader and at a follower.
GOALS = {("worst", 0): (0.4, 0.3), ("geometric mean", 0): (0.8, 0.6), ("worst", 0.5): (0.3, 0.2), ("geometric mean", 0.5): (0.5, 0.35)}


def over_valkey(side: str) -> str:
    return f"{side} / valkey"


def measured(setup: Setup, layout: Layout, load: str, case: str, sides: Sequence[str]) -> Row:
    slotcast, valkey = beside_valkey(setup)
    order = ["valkey", *sides]
    runs: dict[str, list[Run]] = {side: [] for side in order}
    notes = [] if valkey.name == "valkey" else [f"{valkey.name} stands in for Valkey"]
    for turn in range(setup.rounds):
        first = turn % len(order)
        for side in order[first:] + order[:first]:
            done = run(side, (valkey if side == "valkey" else slotcast).binary, layout, load, setup.seconds)
            runs[side].append(done)
            title = f"{case}, round {turn + 1}, {side}"
            setup.say(f"{title}: {done.per_second:,.0f}/s, {done.cpu_us:.0f} µs CPU/op, {done.errors} errors")  # type: ignore[operator]
            if done.errors:
                notes.append(f"{title}: {done.errors} errors, first: {done.first_error}")
    figures = {side: {name: median_of(runs[side], name) for name in ("per_second", "cpu_us")} for side in order}
    return Row(case, figures, {over_valkey(side): ratio(runs[side], runs["valkey"], "per_second") for side in sides}, notes=notes)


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
    """In Markdown."""
    headings = ["load", "each link, each way", "Valkey, a second", *rows[0].ratios]
    lines = [headings, ["---"] * len(headings)]
    for row in rows:
        load, _, delay = row.case.rpartition(" ")
        rate = f"{row.figures['valkey']['per_second']:,.0f}" if row.figures else ""
        lines.append([load, delay.replace("ms", " ms"), rate, *(spread.text().replace("..", "–") for spread in row.ratios.values())])
    return "\n".join([*(f"| {' | '.join(line)} |" for line in lines), "", *(note for row in rows for note in row.notes)])


def applications(setup: Setup, shards: Sequence[int], database: int, delays_ms: Sequence[float], sides: Sequence[str]) -> Iterator[Row]:
    """Node applications at the standalone port, beside a Valkey primary with two replicas; every run has fresh servers."""
    loads = [load for load in LOADS if setup.wanted("applications", load)]  # type: ignore[operator]
    if not loads:
        return
    proxy = setup.delay or (build_proxy() if any(delays_ms) else None)
    failures = []
    for count in shards:
        all_rows = []
        for delay_ms in delays_ms:
            layout = Layout(count, database, Delay(proxy, delay_ms) if proxy and delay_ms else None)
            rows = []
            for load in loads:
                case = f"{load} {delay_ms:g}ms"
                try:
                    rows.append(measured(setup, layout, load, case, sides))
                except (OSError, RuntimeError) as error:
                    # The whole table takes over an hour, so the other loads still run.
                    failures.append(f"{case} was not measured: {error}")
                    setup.say(failures[-1])  # type: ignore[operator]
                else:
                    yield rows[-1]
            all_rows += rows
            if len(rows) == len(loads):
                for name in ("worst", "geometric mean"):
                    all_rows.append(summary(name, rows, delay_ms, count == 1 and len(loads) == len(LOADS)))
                    yield all_rows[-1]
        if all_rows:
            print(f"\n{count} shard(s), database {database}:\n\n{table(all_rows)}")
    if failures:
        raise RuntimeError("\n".join(failures))
