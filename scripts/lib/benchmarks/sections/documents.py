"""What JSON documents cost beside hashes, in CPU and memory."""

import json
import time
from contextlib import ExitStack

from benchmarks.driver import Rows, drive, drive_apart
from benchmarks.generator import fill_by
from benchmarks.report import Row, Spread
from benchmarks.sections.footprint import RSS_SETTLE_S
from benchmarks.sections.node import Pair, compare_pair
from benchmarks.setup import Setup
from benchmarks.targets import Single, Target, info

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

# Both paths choose among equally many products, so that the processor's caches hold as much of either.
PATHS = {"large-object": ("object:10 $.p###0.state", "object:1 $.p###0.state"), "large-array": ("array:10 $[5##0].state", "array:1 $[5##].state")}
PAIRS: dict[str, Pair] = {
    "read field": ({"JSON.GET": "JSON.GET product:#### $.state", "HGET": "HGET fields:#### state"}, FIELD_GOAL),
    "change field": ({"JSON.SET": f"JSON.SET product:#### $.state {NEW_STATE}", "HSET": f"HSET fields:#### state {NEW_STATE}"}, FIELD_GOAL),
    **{f"{verb} {name}": ({"10 MB": form.format(large), "1 MB": form.format(small)}, SIZE_GOAL)
       for name, (large, small) in PATHS.items() for verb, form in (("read", "JSON.GET {}"), ("change", "JSON.SET {} " + NEW_STATE))},
}


def text(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def prepared(setup: Setup, server: Target) -> Target:
    """Writes what PAIRS use. The hashes have the documents' members as fields."""
    members = [word for name, value in PRODUCT.items() for word in (name, text(value))]
    fill_by(setup, server, FILLED, ["HSET", "fields:####", *members])
    fill_by(setup, server, FILLED, ["JSON.SET", "product:####", "$", text(PRODUCT)])
    for megabytes in (1, 10):
        products = {f"p{number:04}": PRODUCT for number in range(0, 10_000, 10 // megabytes)}
        server.call("JSON.SET", f"object:{megabytes}", "$", text(products))
        server.call("JSON.SET", f"array:{megabytes}", "$", text(list(products.values())))
    # The load generator would take the empty array of a path without a match for a success.
    for request in (request for requests, _ in PAIRS.values() for request in requests.values()):
        if request.startswith("JSON.GET") and server.call(*request.replace("#", "9").split()) != text([PRODUCT["state"]]):
            raise RuntimeError(f"{request} does not find its field")
    return server


def footprint(setup: Setup, _name: str, keys: int, stack: ExitStack) -> Row:
    def taken() -> dict[str, int]:
        return {"RSS": server.rss(), "used_memory": int(info(server.port, "memory")["used_memory"])}

    document = text(PRODUCT)
    server = Single(stack, setup.ours)
    before = taken()
    fill_by(setup, server, keys, ["JSON.SET", "product:########", "$", document])
    time.sleep(RSS_SETTLE_S)
    each = {name: (after - before[name]) / keys for name, after in taken().items()}
    ratios = {f"{name} / text": Spread.of([size / len(document)]) for name, size in each.items()}
    return Row(f"footprint of {keys:,} documents", {"bytes per key": {"text": len(document), **each}}, ratios, ("RSS / text", "<=", MEMORY_GOAL))


def documents(setup: Setup) -> Rows:
    """One field of a JSON document beside one of a hash, and in documents of two sizes: server on core 0, load generator on core 1."""
    yield from drive(setup, PAIRS, lambda stack, setup: prepared(setup, Single(stack, setup.ours)), compare_pair)
    yield from drive_apart(setup, {"footprint": min(setup.keys, MEMORY_KEYS)}, footprint)
