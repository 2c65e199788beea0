"""`slotcast follow --verify`."""

from gate import Gate
from harness import Redis, Server, Slotcast, SlotcastCluster, caught_up, follow, wait
from workload import Workload, library

LATER = 4_000_000_000_000
STREAM = "XADD K 1-1 f v; XADD K 2-1 f v; XGROUP CREATE K g 0; XGROUP CREATECONSUMER K g d; XREADGROUP GROUP g c COUNT 1 STREAMS K >"
# What both sides get, what only the target gets, and how that is reported.
PLANTED = [
    ("SET K a", "DEL K", "only at the source"),
    ("DEL K", "SET K a", "only at the target"),
    ("SET K a", "SET K b", "the bytes differ"),
    ("SET K 1", "SET K 01", "the bytes differ: 1 at the source, 2 at the target"),
    ("SADD K a", "DEL K; RPUSH K a", "the types differ: set at the source, list at the target"),
    (f"SET K a PXAT {LATER}", f"PEXPIREAT K {LATER + 1}", "the deadlines differ"),
    (f"SET K a PXAT {LATER}", "PERSIST K", f"the deadlines differ: {LATER} at the source, none at the target"),
    ("RPUSH K a b", "LMOVE K K LEFT RIGHT", "the elements differ"),
    ("RPUSH K ab c", "DEL K; RPUSH K a bc", "the elements differ"),
    ("SADD K a b", "SREM K a; SADD K c", "the members differ"),
    ("ZADD K 1 a 2 b", "ZADD K 2 a 1 b", "the scores differ"),
    ("HSET K a 1", "HSET K b 1", "the fields differ"),
    ("HSET K a 1 b 2", "HSET K a 2 b 1", "the values of fields differ"),
    (f"HSET K a 1; HPEXPIREAT K {LATER} FIELDS 1 a", f"HPEXPIREAT K {LATER + 1} FIELDS 1 a", "the deadlines of fields differ"),
    ("PFADD K a", "PFADD K b", "the HyperLogLog registers differ"),
    ("XADD K 1-1 f v", "DEL K; XADD K 1-1 f w", "the entries differ"),
    (STREAM, "XSETID K 9-9", "the last ids differ"),
    (STREAM, "XSETID K 2-1 ENTRIESADDED 9", "the counts of added entries differ"),
    (STREAM, "XSETID K 2-1 MAXDELETEDID 1-5", "the last deleted ids differ"),
    (STREAM, "XGROUP CREATE K h 0", "the groups differ"),
    (STREAM, "XGROUP SETID K g 2-1", "the last delivered ids differ"),
    (STREAM, "XGROUP SETID K g 1-1 ENTRIESREAD 2", "the counts of read entries differ"),
    (STREAM, "XACK K g 1-1", "the pending entries differ"),
    (STREAM, "XCLAIM K g d 0 1-1 JUSTID", "the owners of pending entries differ"),
    (STREAM, "XCLAIM K g c 0 1-1 RETRYCOUNT 5", "the delivery counts differ"),
    (STREAM, "XGROUP DELCONSUMER K g d", "the consumers differ"),
]


def run(server: Server, script: str, key: str = "") -> None:
    server.pipeline([key if word == "K" else word for word in request.split()] for request in script.split(";"))


def test_each_planted_difference_is_named() -> None:
    source, target = Redis("valkey"), Slotcast()
    for side in (source, target):
        for n, (both, _, _) in enumerate(PLANTED):
            run(side, both, f"k{n}")
        side.pipeline(["FUNCTION", "LOAD", library(name)] for name in ("changed", "lost"))
    follow(source, target, "--verify").ends(0, f"no difference: {len(PLANTED) - 1} keys equal, 0 different, 0 not compared")
    for n, (_, planted, _) in enumerate(PLANTED):
        run(target, planted, f"k{n}")
    target.pipeline(["FUNCTION", "LOAD", "REPLACE", library(name, 2)] for name in ("changed", "extra"))
    target.call("FUNCTION", "DELETE", "lost")
    source.call("SET", b"\x1b[2J\n\xff", 1, db=3)
    target.call("SET", "", 1, db=9)
    lines = [f'key "k{n}": {how}' for n, (_, _, how) in enumerate(PLANTED)]
    lines += [r'key "\x1b[2J\n\xff" in database 3: only at the source', 'key "" in database 9: only at the target']
    lines += ['"changed": the code differs', '"lost": missing at the target', '"extra": only at the target']
    follow(source, target, "--verify").ends(1, *lines, f" 0 keys equal, {len(lines)} different")
    follow(target, source, "--verify").ends(1, 'key "k0": only at the target', f" {len(lines)} different")


def test_encodings_are_ignored_and_names_are_limited() -> None:
    source, target = Redis("redis7", "--hll-sparse-max-bytes", 0, "--zset-max-listpack-entries", 0), Slotcast()
    run(source, f"SADD s a b c; HSET h a 1 b 2; ZADD z 0.1 a; PFADD p a b; PFCOUNT p; {STREAM}; XCLAIM K g c 0 1-1 IDLE 9000 JUSTID")
    run(target, f"SADD s c b a; HSET h b 2 a 1; ZADD z 0.1 a; PFADD p b a; {STREAM}")
    follow(source, target, "--verify").ends(0, "5 keys equal")
    source.call("DEBUG", "POPULATE", 2500)
    assert follow(source, target, "--verify").ends(1, "and 2400 more", "2500 different").count("only at the source") == 100
    follow(source, source, "--verify").ends(1, "the same server")


def test_large_values_are_compared_in_all_their_parts() -> None:
    source, target, long = Redis(), Slotcast(), "x" * 100_000
    for side in (source, target):
        side.call("SETRANGE", "string", 5_000_000, "end")
        for n in range(1, 51):
            run(side, f"RPUSH list {long}; HSET hash {n} {long}; XADD stream {n} f {long}")
    follow(source, target, "--verify").ends(0, "4 keys equal")
    run(target, "SETRANGE string 0 y; LSET list 0 y; HSET hash 1 y; XDEL stream 1")
    follow(source, target, "--verify").ends(1, "the entries differ: 50 at the source, 49 at the target", "4 different")


def test_a_key_that_changes_back_is_not_compared() -> None:
    source, target = Redis(), Slotcast()
    target.call("SET", "lock", "held")
    source.call("SET", "still", 1)

    class Locker(Gate):
        """Writes during each look at the target. A thread of its own could miss some on a busy machine."""

        def replacement(self, words: list[bytes]) -> bytes:
            if words == [b"DUMP", b"lock"]:
                source.call("EVAL", "redis.call('SET', KEYS[1], 'held') redis.call('DEL', KEYS[1])", 1, "lock")
            return super().replacement(words)

    verifying = follow(source, Locker(target.port).url, "--verify")
    verifying.ends(1, 'not compared: key "lock"', 'different: key "still"', "1 different, 1 not compared")


def test_the_lag_of_an_import_is_no_difference() -> None:
    source, target = Redis(), SlotcastCluster()
    tool = follow(source, target)
    caught_up(source, target, tool)
    with Workload(source):
        follow(source, target, "--verify").ends(0)
    tool.pause()
    # Redis does not replicate that a consumer has read its pending entries again.
    run(source, f"{STREAM}; XREADGROUP GROUP g c STREAMS K 0", "late")
    wait("no listener is left", lambda: source.info()["tracking_clients"] == "0")
    verifying = follow(source, target, "--verify")
    verifying.wait_until("it waits for the import", lambda: source.info()["tracking_clients"] == "1")
    tool.resume()
    verifying.ends(0, " 0 not compared", 'note: key "late": the delivery counts differ')
    source.call("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('SET', KEYS[1], 'unsent')", 1, "mark:3")
    follow(source, target, "--verify").ends(1, 'key "mark:3": the bytes differ', " 1 different")


def test_expiring_fields_hide_no_difference() -> None:
    source, target = Redis("redis8", "--hz", 100), Redis("redis8")
    script = "for n = 1, 2000 do redis.call('HSETEX', KEYS[1], 'PXAT', ARGV[1] + 20 * n, 'FIELDS', 1, n, n) end"
    now = int(source.call("TIME")[0]) * 1000
    for side in (source, target):
        side.pipeline(["EVAL", script, 1, key, now] for key in ("same", "other"))
        side.call("HSET", "other", "lasting", side.port)
    follow(source, target, "--verify").ends(1, 'different: key "other"', " 1 different")
