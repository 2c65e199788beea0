"""A comparison by ordinary reads that includes what `contents` leaves out: binary values, field deadlines and consumer groups."""

from typing import Any

from contents import READS, assert_same
from harness import PATIENCE_S, Server, Side, SlotcastCluster, undisturbed
from resp import Connection, ReplyError


class Exact(Connection):
    """Gives bulk strings as bytes."""

    def build(self, kind: str, value: Any) -> Any:
        return value if kind == "$" else super().build(kind, value)


def dump(server: Server, *words: object) -> bytes:
    with Exact(server.port) as connection:
        return connection.call(*words)


def pairs(flat: list[Any]) -> dict[Any, Any]:
    return dict(zip(flat[::2], flat[1::2]))


def stream_state(info: dict[bytes, Any]) -> list[Any]:
    """Without consumers that hold nothing, which sources do not always pass on."""
    groups = [[group[name] for name in (b"name", b"last-delivered-id", b"pending")] for group in map(pairs, info[b"groups"])]
    return [groups, *(info[name] for name in (b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"entries"))]


def reading(key: bytes, kind: str) -> list[object]:
    return ["XINFO", "STREAM", key, "FULL", "COUNT", 0] if kind == "stream" else [READS[kind][0], key, *READS[kind][1:]]


def comparable(node: Exact, key: bytes, kind: str, value: Any) -> Any:
    if kind == "stream":
        return stream_state(pairs(value))
    if kind == "string" and value.startswith(b"HYLL"):
        return node.call("PFCOUNT", key)
    if kind == "zset":
        # Distances depend on a machine's sines in their last bits.
        return {member: f"{float(score):.10g}" if b"distances" in key else float(score) for member, score in pairs(value).items()}
    if kind == "hash":
        fields = value[::2]
        try:
            deadlines = node.call("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
        except ReplyError as error:
            assert "unknown command" in str(error), error
            deadlines = [-1] * len(fields)
        return dict(sorted(zip(fields, zip(value[1::2], deadlines))))
    return set(value) if kind == "set" else value


def read_details(side: Side, db: int) -> dict[bytes, Any]:
    found = {}
    for port in side.standalone_ports[:1] if db and isinstance(side, SlotcastCluster) else [master.port for master in side.masters()]:
        with Exact(port, timeout=PATIENCE_S) as node:
            node.call("SELECT", db)
            keys = node.call("KEYS", "*")
            kinds, deadlines = (node.pipeline([[command, key] for key in keys]) for command in ("TYPE", "PEXPIRETIME"))
            for key, kind, deadline, value in zip(keys, kinds, deadlines, node.pipeline(list(map(reading, keys, kinds)))):
                found[key] = (deadline, comparable(node, key, kind, value))
    return found


def details(side: Side, db: int = 0) -> dict[bytes, Any]:
    return undisturbed(side, lambda: read_details(side, db))


def assert_same_details(source: Side, target: Side, db: int = 0) -> None:
    assert_same(source, target, db, details)
