"""What becomes of a source's keys and commands."""

import random
import time

from contents import assert_same
from details import Exact, assert_same_details, dump, pairs
from harness import Process, Redis, RedisCluster, Side, Slotcast, SlotcastCluster, caught_up, follow, new_port, slotcast, wait
from resp import ReplyError
from workload import library
from writes import sequence

# Among thousands, a few make a change that the source keeps from any replica: see docs/internals/import.md.
SEQUENCES = 270
# Beginnings of the write commands that have tests of their own here, or stop an import.
NOT_RANDOM = ("flush", "function", "move", "swapdb", "migrate", "cluster", "restore-asking", "trimslots", "ar")


def following(source: Side, target: Side) -> Process:
    tool = follow(source, target)
    tool.wait_for("following")
    return tool


def send(side: Side, requests: str, **options: int) -> None:
    for request in requests.split(";"):
        side.call(*request.split(), **options)


def assert_libraries(target: Side, *texts: str) -> None:
    for master in target.masters():
        assert sorted(pairs(listed)["library_code"] for listed in master.call("FUNCTION", "LIST", "WITHCODE")) == sorted(texts)


def follow_every_write(kind: str, target: Side) -> None:
    source = Redis(kind, "--stream-node-max-entries", 2)
    known = {name.upper() for name, *_ in source.call("COMMAND")}
    source.call("SET", "dumped", "a value")
    payload = dump(source, "DUMP", "dumped")
    sequences = [[request for request in sequence(seed, payload) if request[0] in known] for seed in range(SEQUENCES)]

    def play(requests: list[list[str | bytes]]) -> set[str | bytes]:
        # In a transaction nothing blocks, and an error ends nothing.
        replies = source.pipeline([["MULTI"], *requests, ["EXEC"]])[-1]
        return {request[0] for request, reply in zip(requests, replies) if not isinstance(reply, ReplyError)}

    play([request for requests in sequences for request in requests[: len(requests) // 3]])
    tool = following(source, target)
    succeeded = play([request for requests in sequences for request in requests[len(requests) // 3 :]])
    writes = {name.partition("|")[0].upper() for name in source.call("ACL", "CAT", "write") if not name.startswith(NOT_RANDOM)}
    assert writes <= succeeded, f"no sequence has run {writes - succeeded}"
    caught_up(source, target, tool)
    assert_same_details(source, target)
    follow(source, target, "--abort").ends(0)
    tool.ends(1)


def follow_each_source(target: Side) -> None:
    for kind in ("redis7", "valkey", "redis8"):
        follow_every_write(kind, target)


def test_every_write_into_a_single_node() -> None:
    follow_each_source(Slotcast())


def test_every_write_into_one_shard() -> None:
    follow_each_source(SlotcastCluster(shards=1))


def test_every_write_into_three_shards() -> None:
    follow_each_source(SlotcastCluster(shards=3))


def test_a_group_of_redis_7_keeps_its_lag() -> None:
    source, target = Redis(), Slotcast()
    send(source, "XADD s * a 1;" * 6 + "XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 1 STREAMS s >")
    tool = following(source, target)
    send(source, "XREADGROUP GROUP g c COUNT 3 STREAMS s >; XAUTOCLAIM s g d 0 0 JUSTID")
    caught_up(source, target, tool)
    assert target.call("XINFO", "GROUPS", "s") == source.call("XINFO", "GROUPS", "s")


def test_an_append_only_file_is_rewritten_as_the_stream_is() -> None:
    of_redis_8 = "XADD s IDMP p 1 * a 1; XADD s IDMP p 1 * a 1; XCFGSET s IDMP-MAXSIZE 5; HSETEX h FIELDS 1 a 1 EX 1000"
    for kind, requests in {"redis7": "XADD s * a 1", "redis8": of_redis_8}.items():
        source, target = Redis(kind, "--appendonly", "yes", "--appendfsync", "always"), Slotcast()
        send(source, f"{requests}; XADD s * a 2; XGROUP CREATE s g 0 ENTRIESREAD 0; XREADGROUP GROUP g c COUNT 1 STREAMS s >")
        slotcast("restore", source.folder / "appendonlydir", target.url).ends(0)
        assert_same_details(source, target)
        assert target.call("XINFO", "GROUPS", "s") == source.call("XINFO", "GROUPS", "s")


def test_late_writes_meet_keys_and_fields_that_have_expired_since() -> None:
    source, target = Redis("redis8"), Slotcast()
    tool = following(source, target)
    tool.pause()
    requests = """SET {t}w1 9 PX 50; SET {t}w2 5 PX 50; RPUSH {t}l 1 2; SORT {t}l BY {t}w* GET {t}w* STORE {t}sorted; PERSIST {t}w1;
        HSETEX h FIELDS 2 a 1 b 1 PX 50; HINCRBY h a 1; HINCRBYFLOAT h b 0.5; COPY h copied; HPERSIST h FIELDS 2 a b;
        HEXPIRE copied 1000 FIELDS 1 a GT"""
    source.pipeline([["MULTI"], *map(str.split, requests.split(";")), ["EXEC"]])
    wait("the deadlines have passed", lambda: source.call("GET", "{t}w2") is None and source.call("HGET", "copied", "b") is None)
    tool.resume()
    caught_up(source, target, tool)
    assert target.call("LRANGE", "{t}sorted", 0, -1) == ["5", "9"]
    assert_same_details(source, target)


def test_idle_times_are_copied() -> None:
    source, target = Redis("valkey", "--maxmemory-policy", "allkeys-lru"), Slotcast("--maxmemory-policy", "allkeys-lru")
    send(source, "SET string 1; HSET hash a 1")
    for key in ("string", "hash"):
        source.call("RESTORE", key, 0, dump(source, "DUMP", key), "REPLACE", "IDLETIME", 5000)
    caught_up(source, target, following(source, target))
    assert all(4900 < target.call("OBJECT", "IDLETIME", key) < 5400 for key in ("string", "hash"))


def test_commands_over_several_shards() -> None:
    source, target, elsewhere = Redis("redis8"), SlotcastCluster(), Redis("redis8")
    tool = following(source, target)
    send(source, "MSET a 0 b 0 c 0 gone 0; FLUSHDB; MSET a 1 b 2 c 3 a 4; MSETNX d 1 e 2 f 3 d 4; SADD {a}s 1 2; SMOVE {a}s {b}s 1")
    send(source, "MSETEX 3 a 5 b 6 c 7 XX EX 1000; MSETEX 2 a 8 b 9 KEEPTTL; MSETEX 2 {a}n 1 {b}n 2 EXAT 17000000000 NX")
    send(source, "MSET {a}1 1 {b}1 1 {a}2 1 {b}2 1 {a}3 1 {b}3 1; DEL {a}1 {b}1; UNLINK {a}2 {b}2; SWAPDB 1 2; SWAPDB 0 0")
    source.call("MIGRATE", "127.0.0.1", elsewhere.port, "", 0, 60000, "KEYS", "{a}3", "{b}3")
    send(source, "FLUSHDB; PUBLISH news 1", db=3)
    source.call("FUNCTION", "LOAD", library("one", 1), db=3)
    caught_up(source, target, tool)
    assert_same_details(source, target)
    assert_libraries(target, library("one", 1))


def test_several_shards_take_numbered_databases() -> None:
    source, target = Redis(), SlotcastCluster()
    send(source, "MSET a 1 b 1 c 1; RPUSH list 1 2 3", db=1)
    tool = following(source, target)
    send(source, "RENAME a d; LMOVE list jobs LEFT LEFT; SORT list BY w* STORE sorted; COPY c a DB 2; MOVE c 3; SWAPDB 1 4", db=1)
    # The slot of `b` is in the first shard, which has the numbered databases too.
    send(source, "MSET a 0 b 0 c 0; MOVE b 2; SWAPDB 2 1")
    source.pipeline(request.split() for request in ("MULTI", "INCR a", "SELECT 1", "INCR a", "SELECT 3", "FLUSHDB", "EXEC"))
    source.call("SET", "long", "x" * 3_000_000, db=2)
    for last in ("PING", "FLUSHDB", "FLUSHALL"):
        source.call(last)
        caught_up(source, target, tool)
        for db in range(5):
            assert_same(source, target, db=db)
        if last == "PING":
            follow(source, target, "--verify").ends(0, " 0 different, 0 not compared")


def test_what_cannot_be_applied_stops_the_import() -> None:
    source, target = Redis("redis8"), SlotcastCluster()
    for db, requests, *texts in [
        (0, "SET a 1; RENAME a b", "RENAME a", "key b", "SHARDS 1"),
        (0, "RPUSH a 1; SORT a BY w* STORE a", "SORT a", "SHARDS 1"),
        (0, "SET a 1; MOVE a 2", "MOVE a", "database 2", "--by-scan"),
        (0, "SET a 1; COPY a a DB 2", "COPY a", "database 2"),
        (0, "SWAPDB 0 1", "SWAPDB", "database 1"),
        (5, "SET a 1; MOVE a 0", "MOVE a", "database 0"),
        (0, "ARSET a 0 1", "ARSET a", "no such command", "--abort"),
    ]:
        tool = following(source, target)
        send(source, requests, db=db)
        tool.ends(1, *texts)
        follow(source, target, "--abort").ends(0)
        source.call("FLUSHALL")


def test_one_shard_takes_any_keys_and_databases() -> None:
    for target in (Slotcast(), SlotcastCluster(shards=1)):
        source = Redis()
        send(source, "SET early 1; RPUSH list 1 2 3", db=1)
        tool = following(source, target)
        send(source, "MSET a 1 w1 3 w2 1 w3 2; RENAME a b; COPY b c DB 2; COPY b c DB 3; PEXPIRE b 1000000; MOVE b 1")
        send(source, "MOVE list 0; SWAPDB 1 2; SET late 1", db=1)
        send(source, "SORT list BY w* GET w* GET # STORE sorted; SORT list BY w* ALPHA STORE lettered")
        send(source, "FLUSHDB", db=3)
        caught_up(source, target, tool)
        for db in range(4):
            assert_same_details(source, target, db=db)


def test_masters_flush_their_own_slots_and_share_functions() -> None:
    source = RedisCluster("valkey", "--cluster-databases", 2)
    first, second, third = masters = source.masters()
    for master in masters:
        master.call("FUNCTION", "LOAD", library("early", 1))
    single, sharded = Slotcast(), SlotcastCluster()
    tools = {target: following(source, target) for target in (single, sharded)}
    for number in range(60):
        source.call("SET", number, 1)
    payload = dump(first, "FUNCTION", "DUMP")
    for words in (["FLUSH"], ["LOAD", library("gone", 1)], ["LOAD", library("kept", 2)], ["RESTORE", payload], ["DELETE", "gone"]):
        for master in masters:
            master.call("FUNCTION", *words)
    second.call("FLUSHALL")
    third.call("CLUSTER", "FLUSHSLOT", third.call("CLUSTER", "KEYSLOT", third.call("RANDOMKEY")))
    for target, tool in tools.items():
        caught_up(source, target, tool)
        assert_same_details(source, target)
        assert_libraries(target, library("early", 1), library("kept", 2))
        assert "warning: FUNCTION FLUSH" in tool.output()
    third.call("SET", "a", 1, db=1)
    send(first, "SET b 1; FLUSHDB", db=1)
    third.call("FLUSHDB")
    second.call("SET", "c", 1, db=1)
    second.call("FLUSHALL")
    for target, tool in tools.items():
        caught_up(source, target, tool)
        assert_same_details(source, target)
        assert target.call("KEYS", "*", db=1) == ["a"]
    third.call("RESTORE-ASKING", "{a}moved", 0, dump(first, "DUMP", first.call("RANDOMKEY")))
    tools[single].ends(1, "RESTORE-ASKING {a}moved", "resharding")


def write_large_values(source: Redis, prefix: str) -> None:
    rng = random.Random(prefix)
    elements = [rng.randbytes(10_000) for _ in range(500)]
    numbered, stream = [word for pair in enumerate(elements) for word in pair], f"{prefix}stream"
    source.call("SET", f"{prefix}string", b"".join(elements), "EX", 1000)
    source.call("MSET", f"{prefix}packed", b"ab" * 1_500_000, f"{prefix}small", 1)
    for command, words in {"LPUSH": elements, "SADD": elements, "HSET": numbered, "ZADD": ["NX", *numbered]}.items():
        source.call(command, prefix + command, *words)
    source.pipeline(["XADD", stream, number, "a", element] for number, element in enumerate(elements, 1))
    send(source, f"XGROUP CREATE {stream} g 0; XREADGROUP GROUP g c COUNT 3 STREAMS {stream} >; XDEL {stream} 2")
    send(source, f"HEXPIRE {prefix}HSET 1000 FIELDS 2 0 499; EXPIRE {prefix}LPUSH 1000")
    send(source, f"APPEND {prefix}string more; SETBIT {prefix}bits 20000000 1")
    source.call("PFADD", "counter", *(f"{prefix}{number}" for number in range(1200)))
    source.call("RESTORE", f"{prefix}restored", 1_000_000, dump(source, "DUMP", stream))


def test_large_values_pass_the_lowest_request_limit() -> None:
    source, target = Redis("redis8"), Slotcast("--proto-max-bulk-len", "1mb")
    write_large_values(source, "copied:")
    tool = follow(source, target)

    def has_arrived() -> bool:
        lengths = {target.call(read, f"copied:{key}") for read, key in (("LLEN", "LPUSH"), ("SCARD", "SADD"), ("HLEN", "HSET"))}
        assert lengths <= {0, 500}, "a part of a value is visible"
        return lengths == {500}

    tool.wait_until("the values have arrived", has_arrived)
    write_large_values(source, "followed:")
    caught_up(source, target, tool)
    source.call("RPUSH", "indivisible", b"x" * 3_000_000)
    tool.ends(1, "proto-max-bulk-len")
    target.call("CONFIG", "SET", "proto-max-bulk-len", "8mb")
    caught_up(source, target, follow(source, target))
    assert_same_details(source, target)


def test_the_url_may_name_a_sentinel_port() -> None:
    source, target, port = Redis(), SlotcastCluster(), new_port()
    target.nodes[0].words += ["--sentinel-port", port]
    target.nodes[0].restart()
    target.wait_serving()

    def master() -> object:
        with Exact(port) as sentinel:  # A Sentinel that knows no master yet closes the connection.
            return sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")

    wait("it names a master", master)
    caught_up(source, target, follow(source, f"127.0.0.1:{port}"))


def test_a_frozen_leader_is_left_although_the_url_names_its_standalone_port() -> None:
    source, target = Redis(), SlotcastCluster(shards=1)
    [leader] = target.masters()
    tool = follow(source, f"127.0.0.1:{target.standalone_ports[target.nodes.index(leader)]}")
    tool.wait_for("following")
    leader.pause()
    target.nodes = [node for node in target.nodes if node is not leader]
    source.pipeline([["INCR", "n"]] * 100)
    wait("another node leads", lambda: all(node.call("CLUSTER", "SLOTS")[0][2][1] != leader.port for node in target.nodes))
    elected = time.monotonic()
    caught_up(source, target, tool)
    assert time.monotonic() - elected < 15, "the tool has waited for its connection to time out"
    assert target.call("GET", "n") == "100"
