"""The values of the sections `sizes` and `elements`: their types, contents and sizes, and the requests that write them."""

import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache

from benchmarks.report import markdown
from benchmarks.setup import Setup
from benchmarks.targets import Target
from resp import encode

from .pipeline import chunks

# Each type with the command that tells a value's length.
TYPES = {"string": "STRLEN", "hash": "HLEN", "expiring-hash": "HLEN", "set": "SCARD", "sorted-set": "ZCARD", "list": "LLEN",
         "stream": "XLEN"}
HASHES = ("hash", "expiring-hash")
CONTENTS = ("numbers", "short", "long")
# The bytes of an element. The numbers are six-digit ids, and all else is text.
LENGTHS = {"numbers": 6, "short": 12, "long": 100, "40B": 40, "300B": 300, "1000B": 1000, "10000B": 10_000}
ELEMENTS_PER_REQUEST = 100
TTL_S = 86_400
FIRST_ENTRY_MS = 1_700_000_000_000
ENTRY_INTERVAL_MS = 10
# Stands for the key in requests that are encoded once for all keys. It is as long as a key.
ANY_KEY = b"key:########"


def key_name(number: int) -> bytes:
    return b"key:%08d" % number


def entry_id(number: int) -> bytes:
    """Ids that the server draws would depend on its speed, and a stream's size on them."""
    return b"%d-0" % (FIRST_ENTRY_MS + number * ENTRY_INTERVAL_MS)


@cache
def words(content: str, count: int, seed: int) -> list[bytes]:
    """Distinct words in a scattered order."""
    drawn = random.Random(seed)
    if content == "numbers":
        return [b"%d" % number for number in drawn.sample(range(100_000, 1_000_000), count)]
    digits = LENGTHS[content] - 1
    return [b"t%0*x" % (digits, drawn.getrandbits(4 * digits)) for _ in range(count)]


@dataclass(frozen=True)
class Shape:
    """What every key of one case holds."""

    type: str
    content: str
    size: int

    @property
    def name(self) -> str:
        return f"{self.type} {self.content} {self.size}"

    @property
    def values(self) -> list[bytes]:
        """The members, the elements or the fields' values."""
        return words(self.content, self.size, 1)

    @property
    def fields(self) -> list[bytes]:
        return words("numbers" if self.content == "numbers" else "short", self.size, 2)

    @property
    def scores(self) -> list[bytes]:
        return words("numbers", self.size, 3)

    def writes(self, positions: range) -> bytes:
        """The requests that add these elements to `ANY_KEY`."""
        part = slice(positions.start, positions.stop)
        values = self.values[part]
        if self.type in HASHES:
            fields = self.fields[part]
            expiry = encode("HEXPIRE", ANY_KEY, TTL_S, "FIELDS", len(fields), *fields) if self.type == "expiring-hash" else b""
            return encode("HSET", ANY_KEY, *alternating(fields, values)) + expiry
        if self.type == "sorted-set":
            return encode("ZADD", ANY_KEY, *alternating(self.scores[part], values))
        if self.type == "stream":
            return b"".join(encode("XADD", ANY_KEY, entry_id(at), "field", value) for at, value in zip(positions, values))
        return encode({"string": "SET", "set": "SADD", "list": "RPUSH"}[self.type], ANY_KEY, *values)

    def filler(self) -> Callable[[range], Iterator[bytes]]:
        """Returns a function from the numbers of keys to the requests that write them."""
        starts = range(0, self.size, ELEMENTS_PER_REQUEST)
        requests = (self.writes(range(start, min(start + ELEMENTS_PER_REQUEST, self.size))) for start in starts)
        templates = [chunk.split(ANY_KEY) for chunk in chunks(requests)]
        return lambda keys: (key.join(template) for key in map(key_name, keys) for template in templates)

    def verify(self, server: Target, keys: int, others: int = 0) -> None:
        """Raises unless the server has so many keys of this shape beside `others`, and the last of them is whole."""
        expected = (keys + others, LENGTHS[self.content] if self.type == "string" else self.size)
        found = (server.call("DBSIZE"), server.call(TYPES[self.type], key_name(keys - 1)))
        if found != expected:
            raise RuntimeError(f"{self.name}: {server.name} has {found} as its keys and a value's length, instead of {expected}")


def alternating(first: Iterable[bytes], second: Iterable[bytes]) -> list[bytes]:
    return [word for pair in zip(first, second) for word in pair]


def chosen_shapes(setup: Setup, sizes: Sequence[int], string_contents: Sequence[str]) -> list[Shape]:
    """Those that `--only` asks for. Its words narrow each other: "hash set 512" is two types at one size."""
    shapes = [Shape("string", content, 1) for content in string_contents]
    shapes += [Shape(type_, content, size) for type_ in TYPES if type_ != "string" for content in CONTENTS for size in sizes]
    axes = zip(*(shape.name.split() for shape in shapes))
    named = [{word for word in axis if setup.wants(word)} for axis in axes]
    if not any(named):
        return []
    return [shape for shape in shapes if all(word in axis or not axis for word, axis in zip(shape.name.split(), named))]


def shapes_table(cells: dict[Shape, str]) -> str:
    """A table with a row for each type and content, and a column for each size."""
    sizes = sorted({shape.size for shape in cells})
    lines = []
    for type_, content in dict.fromkeys((shape.type, shape.content) for shape in cells):
        label = content if content in CONTENTS else f"{LENGTHS[content]:,} B"
        lines.append([type_.replace("-", " "), label, *(cells.get(Shape(type_, content, size), "") for size in sizes)])
    return markdown(["type", "content", *(f"{size:,}" for size in sizes)], lines, len(sizes))
