"""From the samples of several rounds to rows, and from rows to text. The fields of `Row` are the format of --json."""

import math
import statistics
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

# What one run showed, by the figures' names.
Sample = dict[str, Any]
# The name of a ratio, "<=" or ">=", and the limit for its median.
Goal = tuple[str, str, float]

SPEED = ("throughput", "cpu_us", "p50_us", "p99_us", "p999_us")
FOREIGN_LIMIT = 0.10


@dataclass
class Spread:
    """The median of some rounds, and their smallest and largest."""

    median: float
    low: float
    high: float

    @staticmethod
    def of(values: Sequence[float]) -> Spread:
        return Spread(statistics.median(values), min(values), max(values))

    def text(self, between: str = "..") -> str:
        return f"{self.median:.2f} ({self.low:.2f}{between}{self.high:.2f})"


@dataclass
class Row:
    """A case, each side's figures, and ratios with their goals."""

    case: str
    figures: dict[str, dict[str, float]]
    ratios: dict[str, Spread]
    goal: Goal | None = None
    notes: list[str] = field(default_factory=list)
    further_goals: tuple[Goal | None, ...] = ()

    @property
    def goals(self) -> list[Goal]:
        return [goal for goal in (self.goal, *self.further_goals) if goal]

    def misses(self, goal: Goal) -> bool:
        name, sense, limit = goal
        return self.ratios[name].median > limit if sense == "<=" else self.ratios[name].median < limit


NOT_INSTALLED = Row("not measured", {}, {}, notes=["Redis 8 or Valkey 9 could not be installed from conda-forge, which takes micromamba"])


def at_most(case: str, figures: dict[str, dict[str, float]], name: str, values: Sequence[float], limit: float = 1.0) -> Row:
    """A row with one ratio, which is to stay within `limit`."""
    return Row(case, figures, {name: Spread.of(values)}, (name, "<=", limit))


def medians(rounds: Sequence[Sample], figures: Iterable[str]) -> dict[str, float]:
    return {figure: statistics.median(sample[figure] for sample in rounds) for figure in figures}


def ratio(ours: Sequence[Sample], theirs: Sequence[Sample], figure: str) -> Spread:
    """Round by round."""
    return Spread.of([own[figure] / other[figure] for own, other in zip(ours, theirs, strict=True) if other[figure]] or [math.nan])


def compared(case: str, samples: Mapping[str, list[Sample]], ratios: Sequence[str], goal: Goal | None = None,
             figures: Sequence[str] = ()) -> Row:
    """Each side's medians, by default of all figures, and the first side over each other one."""
    ours, *peers = samples
    return Row(case, {side: medians(rounds, figures or rounds[0]) for side, rounds in samples.items()},
               {f"{figure} / {peer}": ratio(samples[ours], samples[peer], figure) for peer in peers for figure in ratios}, goal)


def speed_row(case: str, samples: Mapping[str, list[Sample]], goal: Goal | None = None) -> Row:
    row = compared(case, samples, SPEED[:-1], goal, SPEED)
    if (foreign := max(sample["foreign"] for rounds in samples.values() for sample in rounds)) > FOREIGN_LIMIT:
        row.notes.append(f"other programs used up to {foreign:.0%} of the machine")
    return row


def percentile(values: Sequence[float], percent: int) -> float:
    return sorted(values)[len(values) * percent // 100]


def markdown(headings: Sequence[str], lines: Iterable[Sequence[str]], right_aligned: int = 0) -> str:
    """A table, of which so many last columns are `right_aligned`."""
    rule = ["---"] * (len(headings) - right_aligned) + ["---:"] * right_aligned
    return "\n".join(f"| {' | '.join(line)} |" for line in (headings, rule, *lines))


def say(text: str) -> None:
    print(f"  ... {text}", flush=True)


def figures_text(name: str, figures: dict[str, float]) -> str:
    if "throughput" not in figures:
        return f"    {name:28} " + "  ".join(f"{figure} {value:,.1f}" for figure, value in figures.items())
    latency = " / ".join(f"{figures[p] / 1000:.2f}" for p in ("p50_us", "p99_us", "p999_us"))
    return f"    {name:28} {figures['throughput']:10,.0f} ops/s {figures['cpu_us']:8.3f} µs CPU/op   p50/p99/p99.9 {latency} ms"


def print_row(row: Row) -> None:
    verdicts = {goal[0]: f"   goal {goal[1]} {goal[2]}: {'MISSED' if row.misses(goal) else 'met'}" for goal in row.goals}
    print(f"  {row.case}")
    for name, figures in row.figures.items():
        print(figures_text(name, figures))
    for name, spread in row.ratios.items():
        print(f"    {'ratio ' + name:46} {spread.text()}{verdicts.get(name, '')}")
    for note in row.notes:
        print(f"    *** {note} ***")
    sys.stdout.flush()
