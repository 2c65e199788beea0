"""RDB 15 and 81. No server that writes them is at hand, so these files are built here, or are older ones with a new number."""

import struct
import tempfile
from pathlib import Path

from contents import assert_same, contents
from harness import Redis, Slotcast, slotcast

NO_CHECKSUM = bytes(8)


def length(number: int) -> bytes:
    return bytes([number]) if number < 64 else struct.pack(">BI", 0x80, number)


def strings(*texts: bytes) -> bytes:
    return b"".join(length(len(text)) + text for text in texts)


def listpack(*elements: int | bytes) -> bytes:
    """Of small numbers and short texts."""
    body = b"".join(bytes([it, 1] if isinstance(it, int) else [0x80 | len(it), *it, len(it) + 1]) for it in elements)
    return strings(struct.pack("<IH", len(body) + 7, len(elements)) + body + b"\xff")


def template(number: int, *names: bytes) -> bytes:
    return b"\xf2" + length(number) + length(len(names)) + strings(*names)


def key(kind: int, name: str, value: bytes) -> bytes:
    return bytes([kind]) + strings(name.encode()) + value


def file(*parts: bytes) -> Path:
    path = Path(tempfile.mkdtemp()) / "keys.rdb"
    path.write_bytes(b"".join(parts) + b"\xff" + NO_CHECKSUM)
    return path


def test_hashes_with_shared_names_become_plain_hashes() -> None:
    packed, listed = listpack(100, 41, b"Ada"), b"\xc0\x29" + strings(b"Ada")
    forms_of_names = [b"\0" + listpack(b"age", b"name"), b"\1\2" + strings(b"age", b"name")]
    payloads = [(kind, names + values) for names in forms_of_names for kind, values in [(29, packed), (31, listed)]]
    small = [key(kind, f"h{n}", value) for n, (kind, value) in enumerate([*payloads, (30, packed), (32, length(100) + listed)])]
    # Large enough to be read a second time, in parts.
    large = {f"f{n}": f"{n:>10000}" for n in range(1000)}
    templates = [template(100, b"age", b"name"), template(0, *map(str.encode, large))]
    path = file(b"REDIS0015", *templates, key(32, "large", b"\0" + strings(*map(str.encode, large.values()))), *small)
    expected = {f"h{n}": ("hash", {"age": "41", "name": "Ada"}, -1) for n in range(6)} | {"large": ("hash", large, -1)}
    node = Slotcast("--load", path)
    assert contents(node) == expected
    node.call("FLUSHALL")
    slotcast("--load", path, "--to", node.url).ends(0)
    assert contents(node) == expected
    for kind, value in payloads:
        node.call("RESTORE", "copy", 0, bytes([kind]) + value + b"\x0f\0" + NO_CHECKSUM, "REPLACE")
        assert node.call("HGETALL", "copy") == ["age", "41", "name", "Ada"]


def test_the_types_of_the_version_before_still_load() -> None:
    for kind, head in [("valkey", b"VALKEY081"), ("redis8", b"REDIS0015")]:
        source = Redis(kind)
        stream = [["XADD", "s", "1-1", "a", "b"], ["XGROUP", "CREATE", "s", "g", "0"], ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"]]
        source.pipeline([*stream, ["HSETEX", "h", "EX", 9000, "FIELDS", 1, "f", "v"], ["SAVE"]])
        assert_same(source, Slotcast("--load", source.folder / "dump.rdb"))
        node = Slotcast("--load", file(head, (source.folder / "dump.rdb").read_bytes()[9:-9]))
        assert_same(source, node)
        for request in [("XPENDING", "s", "g"), ("HPEXPIRETIME", "h", "FIELDS", "1", "f")]:
            assert node.call(*request) == source.call(*request)


def test_a_refusal_names_the_key_or_the_remedy() -> None:
    node, head = Slotcast(), b"REDIS0015" + template(1, b"a", b"b") + key(0, "sound", strings(b"value"))
    for content, why in [
        (b"VALKEY081" + key(23, "routes", b"\1"), "the key routes: it is a path hash"),
        (head + key(28, "cells", b"\1"), "the key cells: it is an array"),
        (b"VCS\1\1\0\1\x04\x22\x4d\x18", "CONFIG SET rdbcompression yes"),
        (head + key(30, "h", listpack(2, b"x", b"y")), "the key h: its field names, template 2, are missing"),
        (head + key(30, "h", listpack(1, b"x")), "the key h: it is damaged"),
        (head + key(30, "h", listpack()), "the key h: it is damaged"),
        (head + key(31, "h", b"\1\2" + strings(b"a", b"a", b"x", b"y")), "the key h: it is damaged"),
        (head + template(1, b"c"), "it is damaged"),
    ]:
        slotcast("--load", file(content), "--to", node.url).ends(1, why)
    assert node.call("DBSIZE") == 0
