"""What a read costs that the near cache answers out of its own memory: a section of scripts/bench."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import cast

from measure import Spread
from near_programs import ROOT, program, run
from sections import Row, Setup
from targets import Nodes

CASES = (("rust", 10_000), ("rust", 100_000), ("node", 10_000))
PLAIN = {"rust": "quick_cache", "node": "lru-cache"}
GOAL_NS = 150
GOALS = {f"ns / {GOAL_NS}": 1.0, "ns / quick_cache": 2.0, "ns / earlier": 1.05}


def hits(setup: Setup, earlier: Path | None = None) -> Iterator[Row]:
    """Nanoseconds a hit, beside a plain cache that keeps the same values and is told of no change."""
    for library, keys in CASES:
        if cast(Callable[[str, str], bool], setup.wanted)("hits", f"{library} {keys} keys"):
            commands = [program(library, "hits", tree) for tree in (ROOT, earlier) if tree]
            yield row_of(library, keys, *in_turns(setup, commands, keys))


def in_turns(setup: Setup, commands: list[Sequence[object]], keys: int) -> list[list[dict[str, float]]]:
    """Each command's results, round by round."""
    results: list[list[dict[str, float]]] = [[] for _ in commands]
    turns = list(zip(commands, results, strict=True))
    with ExitStack() as stack:
        port = Nodes(stack).port
        for _ in range(setup.rounds):
            for command, rounds in turns:
                rounds.append(run(command, port, keys=keys, seconds=max(1, round(setup.seconds))))
            turns.reverse()
    return results


def row_of(library: str, keys: int, rounds: list[dict[str, float]], earlier: Sequence[dict[str, float]] = ()) -> Row:
    ours, others = [found["near_ns"] for found in rounds], {PLAIN[library]: [found["plain_ns"] for found in rounds]}
    if earlier:
        others["earlier"] = [found["near_ns"] for found in earlier]
    figures = {name: {"ns": median(times)} for name, times in ({"near cache": ours} | others).items()}
    ratios = {f"ns / {name}": Spread.of([one / other for one, other in zip(ours, times, strict=True)]) for name, times in others.items()}
    if library == "node":
        return Row(f"{keys} keys, Node", figures, ratios, further_goals=goals_of(ratios))
    ratios[f"ns / {GOAL_NS}"] = Spread.of([time / GOAL_NS for time in ours])
    goal, *further = goals_of(ratios)
    return Row(f"{keys} keys", figures, ratios, goal, further_goals=tuple(further))


def goals_of(ratios: dict[str, Spread]) -> tuple[tuple[str, str, float], ...]:
    return tuple((name, "<=", limit) for name, limit in GOALS.items() if name in ratios)
