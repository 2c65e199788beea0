"""usage: python -m chart.timeline FILE [CASE ...] < REPORT

Draws throughput and p99 second by second from the section `lasting` of a report of scripts/bench, a column for each CASE.
FILE's extension gives the format.
"""

import json
import math
import sys
from typing import Any

# The linters' environment does not have matplotlib.
from matplotlib import figure, patches, rcParams, ticker  # type: ignore[import-not-found]

from .plot import OURS, SETTINGS, THEIRS

# Without a CASE: these if they were measured, and then others, up to as many.
PREFERRED = ("aside-1k", "set-1k", "paced-4k")
SHADE = {"color": OURS, "alpha": 0.12, "linewidth": 0}
GREY = "#777777"


def style(side: str) -> dict[str, str]:
    colour = OURS if side.startswith("slotcast") else THEIRS if side.startswith("valkey") else GREY
    has_files = side.endswith("files")
    # A column's title names slotcast's settings.
    return {"color": colour, "linestyle": ":" if has_files else "-", "label": side if has_files else side.split(",")[0]}


def draw_case(rates: Any, latencies: Any, row: dict[str, Any]) -> None:
    for side, seconds in reversed(row["timelines"].items()):
        middles = [number + 0.5 for number in range(len(seconds))]
        rates.plot(middles, [(second["operations"] - second["errors"]) / 1000 for second in seconds], linewidth=1.2, **style(side))
        # A second without a reply has no latency.
        latencies.plot(middles, [second["p99_us"] / 1000 or math.nan for second in seconds], linewidth=1.2, **style(side))
    ours = next(iter(row["timelines"].values()))
    for axes in (rates, latencies):
        for number in (number for number, second in enumerate(ours) if second["snapshot"]):
            axes.axvspan(number, number + 1, **SHADE)
        axes.grid(alpha=0.3)
    rates.set(title=row["case"], ylim=(0, 1.05 * rates.get_ylim()[1]))
    latencies.set(xlabel="seconds", yscale="log", xlim=(0, len(ours)))
    latencies.yaxis.set_major_locator(ticker.LogLocator(subs=(1, 2, 5)))
    latencies.yaxis.set_major_formatter("{x:g}")
    latencies.yaxis.set_minor_locator(ticker.NullLocator())


def plot(rows: list[dict[str, Any]], file: str) -> None:
    rcParams.update(SETTINGS)
    chart = figure.Figure(figsize=(max(7, 3.6 * len(rows)), 6), layout="constrained")
    rates, latencies = chart.subplots(2, len(rows), sharex="col", squeeze=False)
    for column, row in enumerate(rows):
        latencies[column].sharey(latencies[0])
        draw_case(rates[column], latencies[column], row)
    rates[0].set_ylabel("thousand operations a second")
    latencies[0].set_ylabel("p99 in ms (logarithmic)")
    lines = {line.get_label(): line for axes in rates for line in reversed(axes.get_lines())}
    shade = patches.Patch(label="a slotcast node writes a snapshot", **SHADE)
    chart.legend(handles=[*lines.values(), shade], loc="outside lower center", ncols=5 if len(rows) > 2 else 3, frameon=False)
    chart.savefig(file, metadata={"Date": None})


def chosen(rows: list[dict[str, Any]], names: list[str]) -> list[dict[str, Any]]:
    timed = {row["case"]: row for row in rows if row["timelines"]}
    if unknown := [name for name in names if name not in timed]:
        sys.exit(f"the report has no timeline of {', '.join(unknown)}")
    return [timed[name] for name in names or sorted(timed, key=lambda name: name not in PREFERRED)[:len(PREFERRED)]]


if __name__ == "__main__":
    plot(chosen(json.load(sys.stdin)["lasting"], sys.argv[2:]), sys.argv[1])
