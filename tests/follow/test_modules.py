"""JSON documents and Bloom filters. The real servers here lack the modules, so the files and the stream are built from the formats."""

import json
import math
import string
import struct
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness import HOST, Redis, Side, Slotcast, SlotcastCluster, follow, slotcast
from proxy import mock
from resp import ReplyError, encode
from test_formats import NO_CHECKSUM, file, key, length, strings

LATER = 4_000_000_000_000
SHORT_REQUESTS = ("--proto-max-bulk-len", "1mb")


def module(name: str, version: int, *fields: float | bytes) -> bytes:
    alphabet = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
    out = struct.pack(">BQ", 0x81, sum(alphabet.index(letter) << 58 - 6 * at for at, letter in enumerate(name)) | version)
    for it in fields:
        out += b"\5" + strings(it) if isinstance(it, bytes) else b"\2" + length(it) if isinstance(it, int) else struct.pack("<Bd", 4, it)
    return out + b"\0"


def payload(value: bytes) -> bytes:
    return b"\7" + value + b"\x0a\0" + NO_CHECKSUM


PER_ITEM = -math.log(0.005) / 0.480453013918201
# What RedisBloom makes of BF.RESERVE k 0.01 2 and the items "a" and "hello world".
LAYER = (2, 0.005, 8, PER_ITEM, 64, 0, bytes.fromhex("0a64808822900122"), 2)
FILTER = module("MBbloom--", 4, 2, 1, 5, 2, *LAYER)
# Modules store their own state before the keys (1) and behind them (2).
SNAPSHOT = [
    b"REDIS0014\xf7" + module("scdtype00", 2, 1, 0, 1.5, b"index"),
    struct.pack("<BQ", 0xFC, LATER) + key(7, "a", module("ReJSON-RL", 3, b'{"n":1}')),
    key(7, "b", module("ReJSON-RL", 4, b"\xa1\x61v\xd8\x54\x44\x00\x3e\x00\xc0")),
    key(7, "seen", FILTER),
    b"\xf7" + module("scdtype00", 2, 2),
]
WRITES = [
    *map(str.split, ["JSON.NUMINCRBY a $.n 2", "JSON.MSET a $.x 1 b $.y null c $ [] a $.z 2", "JSON.ARRAPPEND c $ 1", "BF.ADD seen more"]),
    *map(str.split, ["BF.RESERVE full 0.001 1 NONSCALING", "BF.ADD full first", "BF.ADD full refused"]),
    ("RESTORE", "copy", 0, payload(FILTER)),
]


def assert_written(target: Side) -> None:
    assert [target.call("JSON.GET", name) for name in "abc"] == ['{"n":3,"x":1,"z":2}', '{"v":[1.5,-2.0],"y":null}', "[1]"]
    assert target.call("PEXPIRETIME", "a") == LATER
    assert target.call("BF.MEXISTS", "seen", "a", "hello world", "more", "never") == [1, 1, 1, 0]
    assert [target.call("BF.CARD", name) for name in ("seen", "full", "copy")] == [3, 1, 2]


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def large_document() -> str:
    rows = [{"id": n, "none": None, "text": "x" * 100} for n in range(3000)]
    members = {f"m{n}": None if n % 2 else "y" * 1000 for n in range(300)}
    return compact({"z": [1, rows, {}, members], "q\"\\n\n']é": {"": "€\1" * 150_000}, "long name": {"n" * 5000: "v" * 200_000}})


def reply(value: Any) -> bytes:
    if isinstance(value, list):
        return b"*%d\r\n" % len(value) + b"".join(map(reply, value))
    return f"${len(value)}\r\n{value}\r\n".encode()


def mock_source(
    writes: Sequence[Sequence[object]],
    types: dict[str, str],
    error_rate: str = "0.01",
    facts: str = "",
    json_module: str = "name=ReJSON,ver=80800",
) -> str:
    """The URL of a master that answers PSYNC with SNAPSHOT and these writes, and SCAN with the keys of `types`."""
    snapshot, stream, history = file(*SNAPSHOT).read_bytes(), b"".join(encode(*words) for words in writes), "a" * 40
    report = f"""redis_version:8.8.0 redis_mode:standalone role:master master_replid:{history} master_repl_offset:{len(stream)}
        module:{json_module} module:name=bf,ver=80800 db0:keys={len(types)} {facts}"""
    answers = {
        "INFO": reply("\r\n".join(report.split())),
        "SCAN": reply(["0", list(types)]),
        "CONFIG GET bf-error-rate": reply(["bf-error-rate", error_rate]),
        "PSYNC ? -1": f"+FULLRESYNC {history} 0\r\n${len(snapshot)}\r\n".encode() + snapshot + stream,
        "PSYNC": b"-ERR value is not an integer or out of range\r\n",
        "REPLCONF ACK": b"",
        "REPLCONF": b"+OK\r\n",
        "SELECT": b"+OK\r\n",
        **{f"TYPE {name}": reply(kind) for name, kind in types.items()},
        "": b"-ERR unknown command\r\n",
    }
    return "redis://" + mock(lambda words: next(sent for start, sent in answers.items() if b" ".join(words).decode().startswith(start)))


def test_a_source_with_modules_is_followed_into_several_shards() -> None:
    target, text, bits = SlotcastCluster(*SHORT_REQUESTS), large_document(), "".join(f"{n:08}" for n in range(200_000))
    head = struct.pack("<QIIIQQQddIQB", 0, 1, 5, 2, len(bits), 8 * len(bits), 0, 0.005, PER_ITEM, 8, 1_000_000, 0)
    long: list[Sequence[object]] = [("JSON.SET", "large", "$", 0), ("PEXPIREAT", "large", LATER), ("JSON.SET", "large", "$", text)]
    long += [("BF.LOADCHUNK", "wide", 1, head), ("BF.LOADCHUNK", "wide", 1 + len(bits), bits)]
    marks = [("SET", f"mark:{n}", 1) for n in range(16)]
    other = mock_source([], {"nest": "MBbloomCF", "seen": "bloomfltr"}, error_rate="0.001")
    follow(other, target, "--check").ends(1, "type MBbloomCF", "`nest`", "type bloomfltr", "bf-error-rate 0.001")
    tool = follow(mock_source([*WRITES, *long, *marks], {"a": "ReJSON-RL", "b": "ReJSON-RL", "seen": "MBbloom--"}), target)
    tool.wait_until("all writes have come", lambda: all(target.call("GET", mark) for _, mark, _ in marks))
    assert_written(target)
    assert (target.call("JSON.GET", "large"), target.call("PEXPIRETIME", "large")) == (text, LATER)
    cursor = 1
    while cursor <= len(bits):
        start, (cursor, chunk) = cursor, target.call("BF.SCANDUMP", "wide", cursor)
        assert chunk and chunk == bits[start - 1 : cursor - 1]
    assert "bf-error-rate" not in tool.output()


def test_an_append_only_file_is_replayed_and_saved_again() -> None:
    log = Path(tempfile.mkdtemp()) / "appendonly.aof"
    log.write_bytes(file(*SNAPSHOT).read_bytes() + b"".join(encode(*words) for words in WRITES))
    node = Slotcast("--load", log)
    assert_written(node)
    node.call("SAVE")
    assert_written(Slotcast("--load", node.folder / "dump.rdb"))


def test_other_types_and_versions_are_refused_by_name() -> None:
    node = Slotcast()
    for value, why in [
        (module("TSDB-TYPE", 7, 1), "a module's type, TSDB-TYPE"),
        (module("ReJSON-RL", 2, b"1"), "ReJSON-RL of version 2"),
        (module("MBbloom--", 5, 1), "MBbloom-- of version 5"),
        (module("bloomfltr", 1, 1), "a Bloom filter of Valkey"),
        (module("MBbloom--", 4, 2, 1, 1, 2, *LAYER), "unsupported options"),
        (module("ReJSON-RL", 3, b"[1,"), "a JSON document that cannot be loaded"),
    ]:
        slotcast("--load", file(*SNAPSHOT, key(7, "odd", value)), "--to", node.url).ends(1, "the key odd: ", why)
        try:
            raise AssertionError(node.call("RESTORE", "odd", 0, payload(value)))
        except ReplyError as error:
            assert str(error).startswith("ERR Bad data format") and why in str(error)
    assert node.call("DBSIZE") == 0


def test_values_longer_than_a_request_are_restored_migrated_and_copied() -> None:
    source, target, backup = Slotcast(), Slotcast(*SHORT_REQUESTS), Path(tempfile.mkdtemp()) / "backup"
    # The second is small in memory, and long only as text.
    texts, items = {"large": large_document(), "escaped": compact("\1" * 200_000), "small": "{}"}, range(3000)
    source.pipeline([("JSON.SET", name, "$", text) for name, text in texts.items()])
    source.pipeline([("BF.RESERVE", "wide", 0.001, 1000, "EXPANSION", 1000), ("BF.MADD", "wide", *items), ("PEXPIREAT", "wide", LATER)])
    source.call("CONFIG", "SET", "proto-max-bulk-len", "1mb")

    def assert_arrived() -> None:
        assert all(target.call("JSON.GET", name) == text for name, text in texts.items())
        assert all(target.call("BF.MEXISTS", "wide", *items)) and target.call("DUMP", "wide") == source.call("DUMP", "wide")
        assert target.call("DBSIZE") == 4 and target.call("TTL", "wide") > 86400

    slotcast("backup", source.url, backup).ends(0)
    slotcast("restore", backup, target.url).ends(0)
    assert_arrived()
    target.call("FLUSHALL")
    source.call("MIGRATE", HOST, target.port, "", 0, 60_000, "COPY", "KEYS", "wide", *texts)
    assert_arrived()
    target.call("FLUSHALL")
    tool = follow(source, target, "--by-scan")
    tool.wait_for("following")
    assert_arrived()
    source.pipeline([("JSON.SET", "small", "$.a", 1), ("BF.ADD", "wide", "late")])
    tool.wait_until("changes arrive", lambda: target.call("JSON.GET", "small") == '{"a":1}' and target.call("BF.EXISTS", "wide", "late"))
    follow(source, target, "--by-scan", "--verify").ends(0, " 0 not compared")


def test_verify_finds_other_values_and_bits() -> None:
    sides = Slotcast(), Slotcast()
    pairs = {"kind": ("1", "1.0"), "name": ('{"a":1,"b":2}', '{"a":2,"b":1}'), "order": ("[1,2]", "[2,1]"), "equal": ("[{}]", "[ {} ]")}
    for at, side in enumerate(sides):
        side.pipeline([*(("JSON.SET", f"doc:{name}", "$", texts[at]) for name, texts in pairs.items()), ("BF.ADD", "seen", at)])
    said = follow(*sides, "--by-scan", "--verify").ends(1, "doc:kind", "doc:name", "doc:order", "the items differ")
    assert said.count("the JSON values differ") == 3 and "doc:equal" not in said


def test_a_redis_without_the_modules_stops_the_way_back() -> None:
    source, target = Slotcast(), Redis()
    for write in [("JSON.SET", "typed", "$", "{}"), ("BF.RESERVE", "typed", 0.01, 4_000_000)]:
        source.pipeline([("FLUSHALL",), write])
        backup = Path(tempfile.mkdtemp()) / "backup"
        slotcast("backup", source.url, backup, "--no-users").ends(0)
        slotcast("restore", backup, target.url).ends(1, "typed", "lack the key's type")
        follow(source, target, "--by-scan").ends(1, "typed", "lack the key's type")
        target.call("FLUSHALL")
