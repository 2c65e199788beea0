"""What Bloom filters cost beside sets, and how often they err: a section of scripts/bench."""

from collections.abc import Iterator

from measure import Filling, Load, Spread
from paired import Pair, Request, compare
from sections import Row, Setup
from servers import Server
from targets import ask

ITEMS = 100_000
BATCH = 10_000
CPU_GOAL = 1.5
# The adds draw from 10^12 items, so that nearly all are new. Their filter has room for a default run.
ADDED_CAPACITY = 30_000_000
PAIRS = [
    Pair("present", Request("BF.EXISTS", "BF.EXISTS known:filter item:#####"), Request("SISMEMBER", "SISMEMBER known:set item:#####"), CPU_GOAL),
    Pair("absent", Request("BF.EXISTS", "BF.EXISTS known:filter none:#####"), Request("SISMEMBER", "SISMEMBER known:set none:#####"), CPU_GOAL),
    Pair("add", Request("BF.ADD", "BF.ADD added:filter ######:######"), Request("SADD", "SADD added:set ######:######"), CPU_GOAL),
]
# The error rate, and BF.RESERVE's further arguments. ITEMS fill the last layer, which is when a filter errs most.
SHAPES: dict[str, tuple[float, list[int | str]]] = {
    "one layer": (0.01, [ITEMS]),
    "one layer, strict": (0.001, [ITEMS]),
    "four layers": (0.01, [ITEMS // 15 + 1]),
    "NONSCALING": (0.01, [ITEMS, "NONSCALING"]),
}


def fill(load: Load, port: int) -> None:
    """Writes what PAIRS use."""
    ask(port, "BF.RESERVE", "known:filter", 0.01, ITEMS)
    ask(port, "BF.RESERVE", "added:filter", 0.01, ADDED_CAPACITY)
    load.run(port, Filling(["BF.ADD", "known:filter", "item:#####"]), ITEMS, 0)
    load.run(port, Filling(["SADD", "known:set", "item:#####"]), ITEMS, 0)
    # Touches every page, which the first round would else pay for.
    count_yes(port, "BF.MADD", "added:filter", range(BATCH))


def count_yes(port: int, command: str, key: str, items: range) -> int:
    return sum(sum(ask(port, command, key, *items[at:at + BATCH])) for at in range(0, len(items), BATCH))


def false_positives(port: int, shape: str, probes: int) -> Row:
    asked, arguments = SHAPES[shape]
    ask(port, "BF.RESERVE", shape, asked, *arguments)
    count_yes(port, "BF.MADD", shape, range(ITEMS))
    if count_yes(port, "BF.MEXISTS", shape, range(ITEMS)) != ITEMS:
        raise RuntimeError(f"the filter ({shape}) denies items that were added")
    wrong = count_yes(port, "BF.MEXISTS", shape, range(ITEMS, ITEMS + probes))
    figures = {"probes": probes, "false_positives": wrong, "bits_per_item": 8 * ask(port, "MEMORY", "USAGE", shape) / ITEMS}
    return Row(f"false-positives at {asked:g}, {shape}", {"slotcast": figures}, {"measured / asked": Spread.of([wrong / probes / asked])},
               ("measured / asked", "<=", 1.0))


def filters(setup: Setup) -> Iterator[Row]:
    """A Bloom filter beside a set of the same items: server on core 0, load generator on core 1."""
    if pairs := [pair for pair in PAIRS if setup.wanted("filters", pair.name)]:  # type: ignore[operator]
        with Server(setup.kinds[0], [0]) as server:
            fill(Load(setup.load_binary, [1]), server.port)
            yield from (compare(setup, server, pair) for pair in pairs)
    if setup.wanted("filters", "false-positives"):  # type: ignore[operator]
        with Server(setup.kinds[0], [0]) as server:
            yield from (false_positives(server.port, shape, setup.keys) for shape in SHAPES)
