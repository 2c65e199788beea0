"""Commands whose effect depends on the source's kind or settings. Sources with modules are mocks, as in `test_modules`."""

import tempfile
from pathlib import Path

import pytest

from details import assert_same_details
from harness import HOST, Redis, Side, Slotcast, caught_up, follow, new_port, slotcast, wait
from resp import encode
from test_commands import following, send
from test_formats import file, strings
from test_judging import Requests, finish, requests
from test_modules import mock_source

EDITS = requests("""JSON.SET rows $ [{"s":"new","n":1.5},{"s":"old"}]; JSON.DEL rows $[?(@.s!="new")]; JSON.NUMINCRBY rows $[0].n 0.5;
    JSON.SET cart $ {"a":1}; JSON.DEL cart $.a; JSON.SET cart $.b 2""")
DIFFERING = requests('JSON.SET rows $ [{"s":"new"},{}]; JSON.DEL rows $[?(@.s!="new")]')
FILTERS = requests("BF.ADD added a; BF.MADD added b; BF.INSERT inserted CAPACITY 7 ITEMS a; BF.RESERVE reserved 0.1 9")
LAST = requests("SET last 1")


def redis_dir(remark: bytes, version: bytes, writes: Requests) -> Path:
    folder = Path(tempfile.mkdtemp())
    files = folder / "appendonlydir"
    files.mkdir()
    (files / "appendonly.aof.manifest").write_text("file base seq 1 type b\nfile log seq 1 type i\n")
    (files / "base").write_bytes(file(b"REDIS0011\xfa" + strings(remark) + strings(version)).read_bytes())
    (files / "log").write_bytes(b"".join(encode(*words) for words in writes))
    return folder


def followed(url: str) -> Slotcast:
    target = Slotcast(journal=True)
    follow(url, target).wait_until("all writes have come", lambda: target.call("GET", "last"))
    return target


def assert_edited(target: Side) -> None:
    assert [target.call("JSON.GET", key) for key in ("rows", "cart")] == ['[{"s":"new","n":2}]', '{"b":2}']


def test_documents_are_the_sources_or_the_import_stops() -> None:
    valkey = "name=json,ver=999999"
    target = followed(mock_source([*EDITS, *LAST], {}, json_module=valkey))
    target.restart()
    assert_edited(target)
    follow(mock_source(DIFFERING, {}, json_module=valkey), Slotcast()).ends(1, "JSON.DEL rows: in Valkey", "--by-scan")
    follow(mock_source(EDITS, {}, json_module="name=ReJSON,ver=20808"), Slotcast()).ends(1, "JSON.DEL cart: it empties", "--by-scan")


def test_a_log_is_replayed_in_the_dialect_that_its_base_names() -> None:
    assert_edited(Slotcast("--load", redis_dir(b"valkey-ver", b"8.1.0", EDITS)))
    target = Slotcast("--load", redis_dir(b"redis-ver", b"8.0.0", DIFFERING))
    assert target.call("JSON.GET", "rows") == '[{"s":"new"}]'
    for folder, why in [
        (redis_dir(b"valkey-ver", b"8.1.0", DIFFERING), "in Valkey"),
        (redis_dir(b"unnamed", b"", DIFFERING), "in Valkey"),
        (redis_dir(b"redis-ver", b"7.4.0", EDITS), "it empties"),
        (redis_dir(b"redis-ver", b"6.2.0", [("EVAL", "redis.call('XTRIM', 's', 'MAXLEN', '~', 1)", 0)]), "`~`"),
    ]:
        slotcast("--load", folder, "--to", target.url).ends(1, why, "BGREWRITEAOF")
        slotcast("--dir", folder, "--appendonly", "yes", "--bind", HOST, "--port", new_port()).ends(1, why, "BGREWRITEAOF")


def test_new_filters_get_the_sources_settings() -> None:
    settings = ["--bf-error-rate", 0.001, "--bf-initial-size", 500, "--bf-expansion-factor", 4]
    loaded = Slotcast("--load", redis_dir(b"redis-ver", b"8.0.0", FILTERS), *settings)
    expected = Slotcast()
    for target, capacity, expansion in [(followed(mock_source([*FILTERS, *LAST], {}, error_rate="0.001")), 100, 2), (loaded, 500, 4)]:
        numbers = {"added": (0.001, capacity), "inserted": (0.001, 7), "reserved": (0.1, 9)}
        reserving = [("BF.RESERVE", key, *given, "EXPANSION", expansion) for key, given in numbers.items()]
        expected.pipeline([["FLUSHALL"], *reserving, *FILTERS[:-1]])
        assert [target.call("BF.DEBUG", key) for key in numbers] == [expected.call("BF.DEBUG", key) for key in numbers]
        assert [target.call("BF.INFO", key) for key in numbers] == [expected.call("BF.INFO", key) for key in numbers]


@pytest.mark.long
def test_what_valkey_does_otherwise_stops_the_import() -> None:
    source = Redis("valkey")
    target = Slotcast()
    source.pipeline(("GEOADD", "places", 1, 1, n) for n in range(200))
    for write in [
        "GEOSEARCHSTORE to places FROMLONLAT 1 1 BYRADIUS 1 km COUNT 5",
        "ZRANGESTORE to places 0 inf BYSCORE LIMIT -3 2",
        "BITFIELD bits OVERFLOW SAT SET i8 0 -9223372036854775808",
    ]:
        tool = following(source, target)
        send(source, write)
        tool.ends(1, write.split()[0], "--by-scan")
        follow(source, target, "--abort").ends(0)


@pytest.mark.long
def test_encodings_and_expired_fields_make_no_difference() -> None:
    writes = requests("""HINCRBY a 1; HINCRBYFLOAT a 1; HSETNX a 2; HSET a 2; HSETEX KEEPTTL FIELDS 1 a 2; HSETEX FNX FIELDS 1 a 2;
        HPERSIST FIELDS 2 a b; HEXPIRE 500 FIELDS 2 a b; HGETEX EX 500 FIELDS 2 a b; HGETDEL FIELDS 2 a b; HINCRBYFLOAT b 1""")
    for kind in ("valkey", "redis8"):
        source = Redis(kind, "--hll-sparse-max-bytes", 0, "--stream-node-max-entries", 7)
        target = Slotcast()
        tool = following(source, target)
        source.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        for key, (name, *rest) in enumerate(writes):
            send(source, f"HSET {key} a 5 b 5 c 5; HPEXPIRE {key} 5 FIELDS 1 a; HEXPIRE {key} 900 FIELDS 1 b; DEBUG SLEEP 0.01")
            source.call(name, key, *rest)
        send(source, "XADD s MAXLEN ~ 10 * a 1;" * 30 + "XTRIM s MAXLEN ~ 3; PFADD counter a b c; DEBUG SET-ACTIVE-EXPIRE 1")
        for key in range(len(writes)):
            wait("the source has removed the field", lambda s=source, k=key: s.call("HLEN", k) == len(s.call("HKEYS", k)))
        caught_up(source, target, tool)
        finish(source, target, "--strict")
        assert_same_details(source, target)
