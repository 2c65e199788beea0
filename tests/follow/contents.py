"""What a side holds, read by ordinary commands: a comparison that owes nothing to `--verify`."""

from collections.abc import Callable
from typing import Any

from harness import Side, undisturbed

MARK = "slotcast:follow:mark"
READS = {"string": ["GET"], "list": ["LRANGE", 0, -1], "set": ["SMEMBERS"], "hash": ["HGETALL"],
         "zset": ["ZRANGE", 0, -1, "WITHSCORES"], "stream": ["XRANGE", "-", "+"]}


def contents(side: Side, db: int = 0) -> dict[str, tuple[str, Any, int]]:
    """Type, value and deadline of each key. Keys must be text. Consumer groups and the deadlines of fields are not read."""

    def call(*words: object) -> Any:
        return side.call(*words, db=db) if db else side.call(*words)

    def listed() -> set[str]:
        return {key for master in side.masters() for key in master.call("KEYS", "*")}

    found = {}
    for key in call("KEYS", "*") if db else undisturbed(side, listed):
        if key == MARK or (kind := call("TYPE", key)) == "none":
            continue
        value = call(READS[kind][0], key, *READS[kind][1:])
        if kind in ("hash", "zset"):
            value = dict(zip(value[::2], map(float if kind == "zset" else str, value[1::2])))
        found[key] = (kind, sorted(value) if kind == "set" else value, call("PEXPIRETIME", key))
    return found


def assert_same(source: Side, target: Side, db: int = 0, read: Callable[[Side, int], dict[Any, Any]] = contents) -> None:
    expected, found = read(source, db), read(target, db)
    differing = sorted(key for key in expected | found if expected.get(key) != found.get(key))
    shown = "".join(f"\n{key!r}\n  source: {expected.get(key)!s:.500}\n  target: {found.get(key)!s:.500}" for key in differing[:8])
    assert not differing, f"{len(differing)} of {len(expected)} keys differ:{shown}"
