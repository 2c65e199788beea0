"""Streams with idempotent producers and nacked entries: how tests fill them, and what they compare of them."""

from typing import Any

from details import pairs
from harness import Server, Side

# A last id from which `*` counts on, so that every server chooses the same ids and no iid expires.
FUTURE = 9_000_000_000_000
# An idle time that only nacked entries have.
LONG_MS = 100_000_000
# What Redis shows for a stream that has never had a producer, and slotcast leaves out.
UNUSED = {"idmp-duration": 100, "idmp-maxsize": 100, "pids-tracked": 0, "iids-tracked": 0, "iids-added": 0, "iids-duplicates": 0}


def send(side: Side, requests: str) -> list[Any]:
    return [side.call(*request.split()) for request in requests.split(";")]


def state(side: Side, key: str) -> dict[str, Any]:
    """All that XINFO tells, except times and layout."""
    info = UNUSED | pairs(side.call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    info["groups"] = [{"nacked-count": 0} | pairs(group) for group in info["groups"]]
    for group in info["groups"]:
        group["pending"] = [(entry, owner, times) for entry, owner, _, times in group["pending"]]
        group["consumers"] = [(consumer["name"], consumer["pel-count"]) for consumer in map(pairs, group["consumers"])]
    return {name: value for name, value in info.items() if not name.startswith("radix")}


def fill(side: Side, key: str) -> None:
    """Leaves iids and nacked entries, also of an entry that is gone."""
    send(
        side,
        f"""XGROUP CREATE {key} g 0 MKSTREAM; XSETID {key} {FUTURE}; XCFGSET {key} IDMP-DURATION 5000 IDMP-MAXSIZE 9000;
        XADD {key} IDMP p one * a 1; XADD {key} IDMPAUTO q * a 2 b {"x" * 300}; XADD {key} * a 3; XADD {key} * a 4; XADD {key} * a 5;
        XADD {key} IDMP p one * a 1; XIDMPRECORD {key} p three {FUTURE}-3; XREADGROUP GROUP g c STREAMS {key} >;
        XNACK {key} g FATAL IDS 1 {FUTURE}-4; XNACK {key} g SILENT IDS 3 {FUTURE}-1 {FUTURE}-2 {FUTURE}-3; XDEL {key} {FUTURE}-1""",
    )


def enlarge(server: Server, key: str, entries: int, value: str) -> None:
    """Adds entries with iids to a filled stream, and makes them pending."""
    server.pipeline(["XADD", key, "IDMP", f"many{number % 2}", f"{number:0300}", "*", "v", value] for number in range(entries))
    server.call("XREADGROUP", "GROUP", "g", "d", "STREAMS", key, ">")


def assert_works(side: Side, key: str, expected: dict[str, Any]) -> None:
    """A copy of a filled stream has this state, turns duplicates away, and hands out the nacked entries in their order."""
    found = state(side, key)
    assert found == expected, str({name: (value, found[name]) for name, value in expected.items() if value != found[name]})[:2000]
    again = f"XADD {key} IDMP p one * z 0; XADD {key} IDMPAUTO q * b {'x' * 300} a 2; XADD {key} IDMP p three * z 0"
    assert send(side, again) == [f"{FUTURE}-{number}" for number in (1, 2, 3)]
    [[_, claimed]] = side.call("XREADGROUP", "GROUP", "g", "e", "CLAIM", LONG_MS, "STREAMS", key, ">")
    assert [(entry, times) for entry, _, _, times in claimed] == [(f"{FUTURE}-4", 2**63 - 1), (f"{FUTURE}-2", 0), (f"{FUTURE}-3", 0)]
