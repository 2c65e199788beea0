"""What JSON documents cost beside hashes, in CPU and memory: a section of scripts/bench."""

import json
import time
from collections.abc import Iterator

from measure import Filling, Load, Spread
from paired import Pair, Request, compare
from sections import RSS_SETTLE_S, Row, Setup
from servers import Server, rss_bytes
from targets import ask, info

# About 1 KB of text. The measured field, `state`, stands in the middle.
PRODUCT = {
    "id": 482113, "sku": "LMP-4821-BRS", "name": "Adjustable brass desk lamp", "brand": "Northlight", "price": 89.95, "currency": "EUR",
    "tags": ["lighting", "office", "brass", "dimmable", "led"],
    "size": {"width": 18.5, "height": 46, "depth": 32.25, "unit": "cm"},
    "stock": 137, "state": "batch-000", "active": True, "discount": None,
    "description": "A desk lamp with a weighted base, two joints and a warm light that dims in five steps. The cable is two metres long.",
    "images": [f"/images/products/482113/{view}.webp" for view in ("front", "side", "detail")],
    "variants": [{"id": 9100 + at, "colour": colour, "price": 89.5 + at, "stock": 40 + at} for at, colour in enumerate(("brass", "black", "white"))],
    "reviews": [{"user": f"customer-{7300 + stars}", "stars": stars, "text": "Solid, and bright enough to read by.", "verified": True}
                for stars in (4, 5)],
    "supplier": {"id": 77, "name": "Northlight Trading", "country": "SE"},
    "created": "2024-03-18T09:41:07Z", "updated": "2025-01-09T16:02:55Z",
}
FILLED = 10_000
MEMORY_KEYS = 100_000
FIELD_GOAL = 2.0
# The same cost, within the noise between two runs.
SIZE_GOAL = 1.1
MEMORY_GOAL = 1.5
NEW_STATE = '"batch-###"'


def by_size(name: str, large: str, small: str) -> list[Pair]:
    """Both paths choose among equally many products, so that the processor's caches hold as much of either."""
    return [Pair(f"{verb} {name}", Request("10 MB", form.format(large)), Request("1 MB", form.format(small)), SIZE_GOAL)
            for verb, form in (("read", "JSON.GET {}"), ("change", "JSON.SET {} " + NEW_STATE))]


PAIRS = [
    Pair("read field", Request("JSON.GET", "JSON.GET product:#### $.state"), Request("HGET", "HGET fields:#### state"), FIELD_GOAL),
    Pair("change field", Request("JSON.SET", f"JSON.SET product:#### $.state {NEW_STATE}"),
         Request("HSET", f"HSET fields:#### state {NEW_STATE}"), FIELD_GOAL),
    *by_size("large-object", "object:10 $.p###0.state", "object:1 $.p###0.state"),
    *by_size("large-array", "array:10 $[5##0].state", "array:1 $[5##].state"),
]


def text(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def fill(load: Load, port: int) -> None:
    """Writes what PAIRS use. The hashes have the documents' members as fields."""
    members = [word for name, value in PRODUCT.items() for word in (name, text(value))]
    load.run(port, Filling(["HSET", "fields:####", *members]), FILLED, 0)
    load.run(port, Filling(["JSON.SET", "product:####", "$", text(PRODUCT)]), FILLED, 0)
    for megabytes in (1, 10):
        products = {f"p{number:04}": PRODUCT for number in range(0, 10_000, 10 // megabytes)}
        ask(port, "JSON.SET", f"object:{megabytes}", "$", text(products))
        ask(port, "JSON.SET", f"array:{megabytes}", "$", text(list(products.values())))
    # The load generator would take the empty array of a path without a match for a success.
    for request in (request for pair in PAIRS for request in (pair.measured, pair.baseline)):
        if request.text.startswith("JSON.GET") and ask(port, *request.text.replace("#", "9").split()) != text([PRODUCT["state"]]):
            raise RuntimeError(f"{request.text} does not find its field")


def footprint(setup: Setup) -> Row:
    keys, document = min(setup.keys, MEMORY_KEYS), text(PRODUCT)
    with Server(setup.kinds[0], [0]) as server:
        def taken() -> dict[str, int]:
            return {"RSS": rss_bytes(server.pids[0]), "used_memory": int(info(server.port, "memory")["used_memory"])}

        before = taken()
        Load(setup.load_binary, [1]).run(server.port, Filling(["JSON.SET", "product:########", "$", document]), keys, 0)
        time.sleep(RSS_SETTLE_S)
        each = {name: (after - before[name]) / keys for name, after in taken().items()}
    ratios = {f"{name} / text": Spread.of([size / len(document)]) for name, size in each.items()}
    return Row(f"footprint of {keys:,} documents", {"bytes per key": {"text": len(document), **each}}, ratios, ("RSS / text", "<=", MEMORY_GOAL))


def documents(setup: Setup) -> Iterator[Row]:
    """One field of a JSON document beside one of a hash, and in documents of two sizes: server on core 0, load generator on core 1."""
    if pairs := [pair for pair in PAIRS if setup.wanted("documents", pair.name)]:  # type: ignore[operator]
        with Server(setup.kinds[0], [0]) as server:
            fill(Load(setup.load_binary, [1]), server.port)
            yield from (compare(setup, server, pair) for pair in pairs)
    if setup.wanted("documents", "footprint"):  # type: ignore[operator]
        yield footprint(setup)
