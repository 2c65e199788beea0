"""What a read costs that the near cache answers out of its own memory."""

from contextlib import ExitStack

from benchmarks.driver import Rows, drive_apart, take_turns
from benchmarks.near_programs import PYTHON_LIBRARIES, near_program, run_program
from benchmarks.report import Row, Spread, compared
from benchmarks.setup import Setup
from benchmarks.targets import Nodes
from clusters import ROOT

SIZES = (("rust", 10_000), ("rust", 100_000), ("node", 10_000), ("python", 1000), ("django", 1000))
CASES = {f"{library} {keys} keys": (library, keys) for library, keys in SIZES}
PLAIN = {"rust": "quick_cache", "node": "lru-cache", "python": "lru_cache", "django": "LocMemCache"}
GOAL_NS = 150
GOALS = {"ns / quick_cache": 2.0, "ns / earlier": 1.05}


def measure(setup: Setup, _name: str, case: tuple[str, int], stack: ExitStack) -> Row:
    library, keys = case
    trees = {"near cache": ROOT, "earlier": setup.options.earlier_tree}
    commands = {side: near_program(library, "hits", tree.resolve()) for side, tree in trees.items() if tree}
    nodes = Nodes(stack, setup.ours, plain=library in PYTHON_LIBRARIES)
    port = nodes.standalone(1).port if library in PYTHON_LIBRARIES else nodes.port
    runs = take_turns(setup.rounds, commands, lambda side, _: run_program(commands[side], port, keys=keys, seconds=max(1, round(setup.seconds))))
    columns = {"near cache": ("near cache", "near_ns"), PLAIN[library]: ("near cache", "plain_ns"), "earlier": ("earlier", "near_ns")}
    samples = {name: [{"ns": run[figure]} for run in runs[side]] for name, (side, figure) in columns.items() if side in runs}
    row = compared(f"{keys} keys" if library == "rust" else f"{keys} keys, {library.title()}", samples, ["ns"])
    row.further_goals = tuple((name, "<=", limit) for name, limit in GOALS.items() if name in row.ratios)
    if library == "rust":
        row.goal = (f"ns / {GOAL_NS}", "<=", 1.0)
        row.ratios[row.goal[0]] = Spread.of([run["near_ns"] / GOAL_NS for run in runs["near cache"]])
    return row


def hits(setup: Setup) -> Rows:
    """Nanoseconds a hit, beside a plain cache that keeps the same values and is told of no change."""
    return drive_apart(setup, CASES, measure)
