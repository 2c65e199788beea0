"""What Bloom filters cost beside sets, and how often they err."""

from contextlib import ExitStack

from benchmarks.driver import Rows, drive
from benchmarks.generator import fill_by
from benchmarks.report import Row, at_most
from benchmarks.sections.node import Pair, compare_pair
from benchmarks.setup import Setup
from benchmarks.targets import Single, Target

ITEMS = 100_000
BATCH = 10_000
CPU_GOAL = 1.5
# The adds draw from 10^12 items, so that nearly all are new. Their filter has room for a default run.
ADDED_CAPACITY = 30_000_000
PAIRS: dict[str, Pair] = {
    "present": ({"BF.EXISTS": "BF.EXISTS known:filter item:#####", "SISMEMBER": "SISMEMBER known:set item:#####"}, CPU_GOAL),
    "absent": ({"BF.EXISTS": "BF.EXISTS known:filter none:#####", "SISMEMBER": "SISMEMBER known:set none:#####"}, CPU_GOAL),
    "add": ({"BF.ADD": "BF.ADD added:filter ######:######", "SADD": "SADD added:set ######:######"}, CPU_GOAL),
}
# The error rate, and BF.RESERVE's further arguments. ITEMS fill the last layer, which is when a filter errs most.
SHAPES: dict[str, tuple[float, list[int | str]]] = {
    "one layer": (0.01, [ITEMS]),
    "one layer, strict": (0.001, [ITEMS]),
    "four layers": (0.01, [ITEMS // 15 + 1]),
    "NONSCALING": (0.01, [ITEMS, "NONSCALING"]),
}


def prepared(setup: Setup, server: Target) -> Target:
    """Writes what PAIRS use."""
    server.call("BF.RESERVE", "known:filter", 0.01, ITEMS)
    server.call("BF.RESERVE", "added:filter", 0.01, ADDED_CAPACITY)
    fill_by(setup, server, ITEMS, ["BF.ADD", "known:filter", "item:#####"])
    fill_by(setup, server, ITEMS, ["SADD", "known:set", "item:#####"])
    # Touches every page, which the first round would else pay for.
    count_yes(server, "BF.MADD", "added:filter", range(BATCH))
    return server


def count_yes(server: Target, command: str, key: str, items: range) -> int:
    return sum(sum(server.call(command, key, *items[at:at + BATCH])) for at in range(0, len(items), BATCH))


def false_positives(server: Target, shape: str, probes: int) -> Row:
    asked, arguments = SHAPES[shape]
    server.call("BF.RESERVE", shape, asked, *arguments)
    count_yes(server, "BF.MADD", shape, range(ITEMS))
    if count_yes(server, "BF.MEXISTS", shape, range(ITEMS)) != ITEMS:
        raise RuntimeError(f"the filter ({shape}) denies items that were added")
    wrong = count_yes(server, "BF.MEXISTS", shape, range(ITEMS, ITEMS + probes))
    figures = {"probes": probes, "false_positives": wrong, "bits_per_item": 8 * server.call("MEMORY", "USAGE", shape) / ITEMS}
    return at_most(f"false-positives at {asked:g}, {shape}", {"slotcast": figures}, "measured / asked", [wrong / probes / asked])


def filters(setup: Setup) -> Rows:
    """A Bloom filter beside a set of the same items: server on core 0, load generator on core 1."""
    yield from drive(setup, PAIRS, lambda stack, setup: prepared(setup, Single(stack, setup.ours)), compare_pair)
    if setup.wants("false-positives"):
        with ExitStack() as stack:
            server = Single(stack, setup.ours)
            yield from (false_positives(server, shape, setup.keys) for shape in SHAPES)
