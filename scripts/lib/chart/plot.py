"""usage: plot.py FILE < REPORT

Draws latency against load from the section `latency` of a report of scripts/bench. FILE's extension gives the format.
"""

import json
import sys
from typing import Any

# The linters' environment does not have matplotlib.
from matplotlib import figure, rcParams, ticker  # type: ignore[import-not-found]

PANELS = {"p50_us": "median", "p99_us": "99th percentile"}
# Blue and vermilion stay apart for colour-blind readers.
OURS, THEIRS = "#0072b2", "#d55e00"
# Text stays text, and the same figures give the same file.
SETTINGS = {"svg.fonttype": "none", "svg.hashsalt": "slotcast", "axes.spines.top": False, "axes.spines.right": False}


def style(side: str) -> dict[str, str]:
    """The colour tells the server, and the line its promise."""
    is_ours = side.startswith("slotcast")
    is_replicated = "early" not in side if is_ours else "WAIT" in side
    return {"color": OURS if is_ours else THEIRS, "marker": "o" if is_ours else "s", "linestyle": "-" if is_replicated else "--",
            "label": f"{side}: answers {'after' if is_replicated else 'before'} replication"}


def plot(rows: list[dict[str, Any]], file: str) -> None:
    rcParams.update(SETTINGS)
    chart = figure.Figure(figsize=(10, 4.6), layout="constrained")
    panels = chart.subplots(1, len(PANELS), sharey=True)
    for axes, (quantile, title) in zip(panels, PANELS.items(), strict=True):
        for side in rows[0]["figures"]:
            points = [row["figures"][side] for row in rows]
            axes.plot([point["throughput"] / 1000 for point in points], [point[quantile] / 1000 for point in points], **style(side))
        axes.set(title=title, xlabel="thousand SETs per second", yscale="log", xlim=(0, None))
        axes.yaxis.set_major_locator(ticker.LogLocator(subs=(1, 2, 5)))
        axes.yaxis.set_major_formatter("{x:g}")
        axes.yaxis.set_minor_locator(ticker.NullLocator())
        axes.grid(alpha=0.3)
    panels[0].set_ylabel("latency in ms (logarithmic)")
    chart.suptitle(f"SET of absent keys on three shards, by {', '.join(row['case'].split()[0] for row in rows)} connections")
    chart.legend(handles=panels[0].get_lines(), loc="outside lower center", ncols=2, frameon=False, handlelength=3.5)
    chart.savefig(file, metadata={"Date": None})


if __name__ == "__main__":
    plot(json.load(sys.stdin)["latency"], sys.argv[1])
