"""RSS by type, content and size, beside the smaller of Redis 8 and Valkey 9: the section `sizes`."""

import math
import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache

from benchmarks.driver import Rows
from benchmarks.report import NOT_INSTALLED, Row, Spread, at_most
from benchmarks.setup import Kind, Setup
from benchmarks.targets import EVERYWHERE, Single, Target
from resp import encode

from .pipeline import send_to_all
from .values import HASHES, LENGTHS, Shape, chosen_shapes, shapes_table

# Both sides of each size at which a server changes a value's representation. slotcast does so for long text between 40 and 64.
SIZES = (1, 10, 40, 64, 128, 129, 512, 513, 2000, 100_000)
RATIO = "RSS / the smaller peer"
GOAL = 1.15
MEAN_GOAL = 0.95
# What the smallest server is to grow by, in bytes for each of --keys: 20 MB, where RSS varies by about 0.1 MB from run to run.
GROWTH_BYTES = 20
# Small elements would take a minute of CPU to get there, as the peers search a listpack for each. So a case has at most so many
# elements for each of --keys, which still make 7 MB or more.
MOST_ELEMENTS = {"string": 1.0, "hash": 0.8, "expiring-hash": 0.4, "set": 2.0, "sorted-set": 0.7, "list": 1.5, "stream": 0.5}
# From so many keys on, the table of keys is a part of the growth that matters.
MANY_KEYS = 20_000
WARM_UP_PART = 100
# slotcast allocates a slot's table with its first key. That cost is fixed, so small keys in most slots pay it beforehand.
BALLAST_KEYS = 3 * 2**13
# slotcast returns free pages to the system within a fraction of this.
SETTLE_S = 1.0
# Cases mostly wait, for RSS to settle or for one of their servers.
CASES_AT_ONCE = 6


def least_bytes(shape: Shape) -> int:
    """A rough estimate of one key in the smallest server. It only decides how many keys are written."""
    element = 4 if shape.content == "numbers" else LENGTHS[shape.content] + 2
    if shape.type in HASHES:
        element += 5 if shape.content == "numbers" else 14
    element += {"expiring-hash": 10, "sorted-set": 5, "stream": 9}.get(shape.type, 0)
    most_packed = 512 if shape.type in HASHES or (shape.type, shape.content) == ("set", "numbers") else 128
    if shape.type not in ("string", "list", "stream") and shape.size > most_packed:
        element += 12
    return (400 if shape.type == "stream" else 50) + shape.size * element


def key_count(shape: Shape, scale: int) -> int:
    keys = math.ceil(scale * min(GROWTH_BYTES / least_bytes(shape), MOST_ELEMENTS[shape.type] / shape.size))
    if keys < MANY_KEYS:
        return keys
    # Halfway between two doublings, a table of keys is neither at its best nor at its worst, and its rehashing is over.
    return 3 * 2 ** round(math.log2((keys + BALLAST_KEYS) / 3)) - BALLAST_KEYS


@cache
def ballast() -> list[bytes]:
    return [encode("SET", f"ballast:{number}", 1) for number in range(BALLAST_KEYS)]


def settled_rss(servers: Sequence[Target]) -> list[int]:
    """The peers would take ten seconds to return their free pages, so they are asked to. slotcast, the first, is not."""
    time.sleep(SETTLE_S)
    for peer in servers[1:]:
        peer.call("MEMORY", "PURGE")
    return [server.rss() for server in servers]


def measure(kinds: Sequence[Kind], shape: Shape, keys: int) -> Row:
    fill = shape.filler()
    # The first keys page in the code and make the buffers grow. They stay, and do not count.
    first = math.ceil(keys / WARM_UP_PART)
    with ExitStack() as stack:
        servers = [Single(stack, kind, cores=EVERYWHERE) for kind in kinds]
        ports, rss = [server.port for server in servers], []
        send_to_all(ports, ballast())
        for numbers in (range(first), range(first, first + keys)):
            send_to_all(ports, fill(numbers))
            for server in servers:
                shape.verify(server, numbers.stop, BALLAST_KEYS)
            rss.append(settled_rss(servers))
    growth = [after - before for before, after in zip(*rss)]
    if min(growth) <= 0:
        raise RuntimeError(f"{shape.name}: RSS has grown by {growth} bytes")
    figures = {kind.name: {"bytes_per_element": grown / (keys * shape.size), "growth_mib": grown / 2**20}
               for kind, grown in zip(kinds, growth)}
    return at_most(shape.name, figures, RATIO, [growth[0] / min(growth[1:])], GOAL)


def sizes(setup: Setup) -> Rows:
    """Growth of RSS per element, once, in fresh servers with default settings. Only the peers are helped by MEMORY PURGE."""
    if not (shapes := chosen_shapes(setup, SIZES, list(LENGTHS))):
        return
    redis, valkey = setup.redis_8(), setup.valkey_with_jemalloc()
    if not redis or not valkey:
        yield NOT_INSTALLED
        return
    kinds = [setup.ours, redis, valkey]
    ratios = {}
    with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
        for shape, row in zip(shapes, pool.map(lambda shape: measure(kinds, shape, key_count(shape, setup.keys)), shapes)):
            ratios[shape] = row.ratios[RATIO].median
            yield row
    mean = Spread(statistics.geometric_mean(ratios.values()), min(ratios.values()), max(ratios.values()))
    yield Row(f"geometric mean of {len(ratios)} cases", {}, {RATIO: mean}, (RATIO, "<=", MEAN_GOAL))
    cells = {shape: f"**{ratio:.2f}**" if ratio > GOAL else f"{ratio:.2f}" for shape, ratio in ratios.items()}
    print(f"\nRSS over the smaller of Redis 8 and Valkey 9, by elements in a value:\n\n{shapes_table(cells)}", flush=True)
