"""CPU of reading, adding and removing one element, by type, content and size, beside Redis 8: the section `elements`."""

import math
import random
import re
import statistics
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import NOT_INSTALLED, Row, Spread
from benchmarks.setup import Kind, Setup
from benchmarks.targets import Single, Target
from resp import encode

from .pipeline import Pipeline, send_to_all
from .values import CONTENTS, TTL_S, Shape, chosen_shapes, entry_id, key_name, shapes_table

SIZES = (10, 128, 512, 2000, 100_000)
GOAL = 1.2
PIPELINE = 100
# The elements of all keys together are this part of --keys.
FILLED_PART = 7
# A round removes this part of each value and then adds it again, so that no value crosses a threshold of Redis.
CHANGED_PART = 10
# In the order of the table. K is the key, F the field, V the value or member, S the score, P the position and I the entry's id.
READ, ADD, REMOVE = range(3)
REQUESTS = {
    "string": ("GET K", "SET K V", "DEL K"),
    "hash": ("HGET K F", "HSET K F V", "HDEL K F"),
    "expiring-hash": ("HGET K F", f"HSETEX K EX {TTL_S} FIELDS 1 F V", "HDEL K F", f"HEXPIRE K {TTL_S} FIELDS 1 F"),
    "set": ("SISMEMBER K V", "SADD K V", "SREM K V"),
    "sorted-set": ("ZSCORE K V", "ZADD K S V", "ZREM K V"),
    "list": ("LINDEX K P", "RPUSH K V", "LPOP K"),
    "stream": ("XRANGE K I I", "XADD K I field V", "XDEL K I"),
}
# A reply that says that a request has found nothing to read or to change.
MISS = re.compile(rb"\n(\$-1|\*0|:0|:-2)\r\n")

Place = tuple[int, int]


class Workload:
    """Draws the requests of one case. An element is named by its place: the number of its key, and its position at the start."""

    def __init__(self, shape: Shape, elements: int) -> None:
        self.shape, self.drawn = shape, random.Random(1)
        self.keys = math.ceil(elements / shape.size)
        self.count = math.ceil(elements / CHANGED_PART)
        # A stream's entry comes back under a new id.
        self.entries: dict[Place, int] = {}
        self.next_entry = shape.size

    def places(self) -> list[Place]:
        """Distinct places in random order, equally many in each of their keys."""
        each = math.ceil(self.shape.size / CHANGED_PART)
        keys = self.drawn.sample(range(self.keys), math.ceil(self.count / each))
        places = [(key, position) for key in keys for position in self.drawn.sample(range(self.shape.size), each)]
        self.drawn.shuffle(places)
        return places

    def column(self, letter: str, places: Sequence[Place]) -> list[bytes]:
        """What a letter of `REQUESTS` stands for at each place."""
        if letter == "K":
            return [key_name(key) for key, _ in places]
        if letter == "I":
            return [entry_id(self.entries.get(place, place[1])) for place in places]
        if letter == "P":
            return [b"%d" % position for _, position in places]
        words = {"F": self.shape.fields, "V": self.shape.values, "S": self.shape.scores}[letter]
        return [words[position] for _, position in places]

    def batches(self, request: str, places: Sequence[Place]) -> list[bytes]:
        words = request.split()
        letters = [word for word in words if len(word) == 1 and word.isupper()]
        # `encode` for each request would take longer than the servers do.
        parts = (b"$%d\r\n%s\r\n" if word in letters else encode(word).removeprefix(b"*1\r\n") for word in words)
        template = b"*%d\r\n" % len(words) + b"".join(parts)
        columns = [self.column(letter, places) for letter in letters]
        requests = [template % row for row in zip(*(part for column in columns for part in (map(len, column), column)))]
        return [b"".join(requests[at:at + PIPELINE]) for at in range(0, len(requests), PIPELINE)]

    def round(self) -> Iterator[tuple[str, int, list[bytes]]]:
        """Each request with how often it is sent and its batches. Afterwards all values have their size again."""
        requests = REQUESTS[self.shape.type]
        # Other places than those read, which would be in the processor's cache.
        read, changed = self.places(), self.places()
        yield requests[READ], len(read), self.batches(requests[READ], read)
        yield requests[REMOVE], len(changed), self.batches(requests[REMOVE], changed)
        self.drawn.shuffle(changed)
        if self.shape.type == "stream":
            self.entries.update((place, entry) for entry, place in enumerate(changed, self.next_entry))
            self.next_entry += len(changed)
        yield requests[ADD], len(changed), self.batches(requests[ADD], changed)
        for request in requests[REMOVE + 1:]:
            yield request, len(read), self.batches(request, read)


def spent_us(pipelines: dict[Target, Pipeline], batches: Sequence[bytes], case: str) -> dict[str, float]:
    """The CPU time of each server in turn. Raises unless all give the same replies, and every request finds its element."""
    spent, replies = {}, set()
    for server, pipeline in pipelines.items():
        before = server.cpu_us()
        received = [pipeline.exchange(batch) for batch in batches]
        spent[server.name] = server.cpu_us() - before
        replies.add(b"".join(received))
    if len(replies) > 1:
        raise RuntimeError(f"{case}: the servers' replies differ")
    if miss := MISS.search(b"\n" + replies.pop()):
        raise RuntimeError(f"{case}: a request was answered with {miss[1].decode()}")
    return spent


def measure(setup: Setup, kinds: Sequence[Kind], shape: Shape) -> Row:
    workload = Workload(shape, math.ceil(setup.keys / FILLED_PART))
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        servers: list[Target] = [Single(stack, kind) for kind in kinds]
        send_to_all([server.port for server in servers], shape.filler()(range(workload.keys)))
        pipelines = {server: stack.enter_context(Pipeline(server.port)) for server in servers}
        for _ in range(setup.rounds):
            for request, count, batches in workload.round():
                for name, spent in spent_us(pipelines, batches, f"{shape.name}, {request}").items():
                    samples[name, request.split()[0]].append(spent / count)
            pipelines = dict(reversed(pipelines.items()))
        for server in servers:
            shape.verify(server, workload.keys)
    commands = [request.split()[0] for request in REQUESTS[shape.type]]
    figures = {kind.name: {f"{command}_ns": 1000 * statistics.median(samples[kind.name, command]) for command in commands}
               for kind in kinds}
    ours, peer = figures
    ratios = {f"CPU of {command} / {peer}": Spread.of([a / b for a, b in zip(samples[ours, command], samples[peer, command])])
              for command in commands}
    return Row(shape.name, figures, ratios, further_goals=tuple((name, "<=", GOAL) for name in ratios))


def elements(setup: Setup) -> Rows:
    """CPU of a request for one element at a random place, pipeline 100: fresh servers on core 0, a fixed number of requests a round."""
    if not (shapes := chosen_shapes(setup, SIZES, CONTENTS)):
        return
    if not (redis := setup.redis_8()):
        yield NOT_INSTALLED
        return
    cells = {}
    for shape in shapes:
        row = measure(setup, [setup.ours, redis], shape)
        ratios = [spread.median for spread in row.ratios.values()]
        cells[shape] = " / ".join(f"**{ratio:.2f}**" if ratio > GOAL else f"{ratio:.2f}" for ratio in ratios)
        yield row
    print(f"\nCPU over Redis 8's to read / add / remove an element (/ HEXPIRE), by elements in a value:\n\n{shapes_table(cells)}", flush=True)
