"""`slotcast follow --by-scan`: in from a Redis without PSYNC, and back."""

import time

from contents import MARK, assert_same
from harness import HOST, PATIENCE_S, Process, Redis, RedisCluster, Sentinel, Side, Slotcast, SlotcastCluster, caught_up, follow, wait
from resp import Connection, ReplyError
from workload import Workload, library

MANAGED = [word for name in ("PSYNC", "SYNC", "CONFIG") for word in ("--rename-command", name, "")]
LATER = 4_000_000_000_000


def scan(source: Side | str, target: Side, *flags: object) -> Process:
    return follow(source, target, "--by-scan", *flags)


def following(source: Side | str, target: Side, *flags: object) -> Process:
    tool = scan(source, target, *flags)
    tool.wait_for("following")
    return tool


def finish(source: Side, target: Side, *tools: Process) -> str:
    said = scan(source, target, "--finish").ends(0)
    for tool in tools:
        tool.ends(0)
    assert_same(source, target)
    scan(source, target, "--verify").ends(0, " 0 not compared")
    return said


def test_what_tracking_does_not_report_is_copied() -> None:
    source, target = Redis("redis7", *MANAGED), Slotcast("--proto-max-bulk-len", "1mb")
    source.pipeline([["XADD", "jobs", "1-1", "a", 1], ["XADD", "jobs", "2-1", "a", 2], ["SET", "same", 0], ["DEBUG", "POPULATE", 1200]])
    source.call("SET", "same", 1, db=1)
    tool = following(source, target)
    try:
        raise AssertionError(target.call("SET", "intruder", 1))
    except ReplyError as error:
        assert str(error).startswith("READONLY")
    source.call("SWAPDB", 0, 1)
    tool.wait_until("the swap arrives", lambda: [target.call("GET", "same", db=db) for db in (0, 1)] == ["1", "0"])
    source.call("FLUSHDB")
    tool.wait_until("the flush arrives", lambda: target.call("DBSIZE") == 0)
    tool.pause()
    assert source.call("CLIENT", "KILL", "TYPE", "pubsub") == 1
    source.pipeline([["DEL", "key:1"], ["SET", "key:2", "unheard"], ["MOVE", "jobs", 5]], db=1)
    tool.resume()
    tool.wait_until("unheard changes arrive", lambda: target.call("MGET", "key:1", "key:2", db=1) == [None, "unheard"])
    source.call("RPUSH", "large", *(f"{n:01000}" for n in range(6000)))
    caught_up(source, target, tool)
    source.call("FUNCTION", "LOAD", library("late", 7))
    for request in ("XGROUP CREATE jobs g 0", "XREADGROUP GROUP g c STREAMS jobs >", "XACK jobs g 1-1"):
        source.call(*request.split(), db=5)
    assert "scanned" not in finish(source, target, tool)
    assert target.call("XPENDING", "jobs", "g", db=5) == [1, "2-1", "2-1", [["c", "1"]]]
    assert target.call("FCALL", "late", 0) == 7
    assert target.call("SET", "own", 1) == "OK"


def test_between_clusters_and_back_through_kills() -> None:
    redis, ours = RedisCluster("valkey", replicas=1), SlotcastCluster()
    with Workload(redis) as goes_on:
        tool = following(redis, ours)
        ours.nodes[1].restart()
        goes_on()
        tool.restart()
        tool.wait_for("following")
        redis.fail_over(kill=False)
        goes_on()
        scan(redis, ours, "--verify").ends(0)
    finish(redis, ours, tool)
    with Workload(ours) as goes_on:
        tool = following(ours, redis, "--overwrite")
        ours.nodes[2].kill()
        goes_on()
        redis.nodes[0].call("CLUSTER", "FAILOVER")
        wait("the first master is back", lambda: redis.masters()[0] is redis.nodes[0])
        goes_on()
        scan(ours, redis, "--finish").ends(1, "still takes writes")
    finish(ours, redis, tool)


def test_a_source_behind_sentinel_fails_over() -> None:
    source, target = Sentinel(), Slotcast()
    # More than the workload has, so that most keys outlast the failover however many writes it loses.
    source.master.pipeline(["SET", f"old:{n}", n] for n in range(300))
    source.call("DEBUG", "POPULATE", 10, "unreplicated")
    with Workload(source) as goes_on:
        tool = following(source, target)
        source.fail_over(kill=False)
        goes_on()
    finish(source, target, tool)


def test_a_failover_that_loses_most_keys_is_not_copied() -> None:
    source, target = Sentinel(), Slotcast()
    source.call("SET", "replicated", 1)
    source.call("DEBUG", "POPULATE", 10, "unreplicated")
    tool = following(source, target)
    source.fail_over(kill=False)
    tool.ends(1, "LOST ITS KEYS", "with 1 keys where there were 11")
    assert target.call("DBSIZE") == 11


def test_a_source_without_tracking_is_scanned_again_and_aborted() -> None:
    source, target = Redis("redis7", *MANAGED), Slotcast()
    source.call("ACL", "SETUSER", "default", "-client")
    tool = following(source, target)
    caught_up(source, target, tool)
    scan(source, target, "--abort").ends(0)
    tool.ends(1, "does not report its changes", "aborted")
    assert target.call("DBSIZE") == 0
    tool, second = following(source, target), following(source, target)
    source.call("DEL", "mark:1")
    finish(source, target, tool, second)


def test_back_from_one_shard_over_old_keys() -> None:
    source, target = SlotcastCluster(shards=1), Redis()
    target.pipeline([["SET", "gone", 1], ["RPUSH", "counter:1", "old"], ["FUNCTION", "LOAD", library("old")]])
    target.call("SET", "gone", 1, db=7)
    scan(source, target).ends(1, "--overwrite")
    scan(source, target, "--finish").ends(1, "no open import")
    assert target.call("DBSIZE") == 2
    follower = next(port for node, port in zip(source.nodes, source.standalone_ports) if node not in source.masters())
    with Workload(source) as goes_on:
        following(source, target, "--overwrite").kill()
        goes_on()
        tool = following(f"{HOST}:{follower}", target)
        scan(f"{HOST}:{follower}", target, "--finish").ends(1, "still takes writes")
        source.call("SET", "other", 2, db=2)
    assert "scanned" not in finish(source, target, tool)
    assert [target.call("GET", "other", db=2), target.call("DBSIZE", db=7), target.call("FUNCTION", "LIST")] == ["2", 0, []]


def test_numbered_databases_go_into_several_shards_and_back() -> None:
    source, cluster, back = Redis(), SlotcastCluster(nodes=4, shards=4), Redis()
    keys = ("a", "b", "c")
    source.pipeline([("SET", key, 0) for key in keys], db=1)
    tool = following(source, cluster)
    source.pipeline([("MOVE", "a", 0), ("MOVE", "c", 2)], db=1)
    finish(source, cluster, tool)
    tool = following(cluster, back)
    for key in keys:
        cluster.call("INCR", key, db=1)
        cluster.call("INCR", key, db=3)
    tool.wait_until("the changes arrive", lambda: [back.call("MGET", *keys, db=db) for db in (1, 3)] == [["1"] * 3] * 2)
    cluster.call("DEL", "a", db=1)
    cluster.call("FLUSHDB", db=3)
    finish(cluster, back, tool)
    assert [back.call("MGET", *keys, db=db) for db in (1, 2, 3)] == [[None, "1", "1"], [None, None, "0"], [None] * 3]


def test_back_with_expiring_fields_and_large_values() -> None:
    source = Slotcast()
    source.call("HSET", "small", "a", 1, "b", 2)
    source.pipeline(["HSET", "large", field, "x" * 500_000] for field in "abc")
    source.pipeline(["HPEXPIREAT", key, LATER, "FIELDS", 1, "a"] for key in ("small", "large"))
    scan(source, Redis("redis7")).ends(1, "has fields that expire", "HPERSIST")
    for kind in ("valkey", "redis8"):
        target = Redis(kind, "--proto-max-bulk-len", "1mb")
        finish(source, target, following(source, target))
        assert target.pipeline(["HPEXPIRETIME", key, "FIELDS", 2, "a", "b"] for key in ("small", "large")) == [[LATER, -1]] * 2


def test_a_stalled_tool_writes_nothing_after_the_finish() -> None:
    source, targets = Slotcast(), [Redis(), Slotcast()]
    tools = [following(source, target) for target in targets]
    # Just after a round, so that the tool's next step is to copy, not to look at the mark.
    mark = targets[0].call("GET", MARK)
    wait("a round ends", lambda: any(targets[0].call("GET", MARK) != mark for _ in range(10_000)))
    for tool in tools:
        tool.pause()
    source.call("SET", "key", "old")
    for finishing in [scan(source, target, "--finish") for target in targets]:
        finishing.ends(0, "both sides are scanned")
    for tool, target in zip(tools, targets):
        assert target.call("SET", "key", "new", "GET") == "old"
        tool.resume()
        tool.ends(0)
        assert (target.call("GET", "key"), set(target.call("KEYS", "*")) - {MARK}) == ("new", {"key"})


def test_a_redis_that_loses_keys_stops_the_way_back() -> None:
    source, target = Slotcast(), Redis()
    tool = following(source, target)
    target.call("FLUSHALL")
    tool.ends(1, "lost")
    tool = following(source, target)
    scan(source, target, "--abort").ends(0, MARK)
    tool.ends(1, "aborted")
    scan(source, target, "--overwrite").ends(1, "aborted earlier", MARK)
    target.call("DEL", MARK)
    source.pipeline(["SET", n, "x" * 10_000, "EX", 1000] for n in range(600))
    target.call("CONFIG", "SET", "maxmemory", "4mb", "maxmemory-policy", "volatile-lru")
    scan(source, target, "--overwrite").ends(1, "maxmemory")


def test_a_type_that_slotcast_lacks_stops_it_until_the_key_is_removed() -> None:
    source, target = Redis("redis8"), Slotcast()
    tool = following(source, target)
    source.pipeline([["SET", "plain", 1], ["ARSET", "odd", 0, "a"]])
    tool.ends(1, 'key "odd"', "array")
    source.call("DEL", "odd")
    finish(source, target, following(source, target))


def test_a_source_that_restarts_empty_is_not_copied() -> None:
    source, target = Redis(), Slotcast()
    # Without tracking, --finish does not wait for the tool.
    source.words += ["--rename-command", "CLIENT", ""]
    source.call("SET", "key", 1)
    tool = following(source, target)
    source.restart()
    tool.ends(1, "LOST ITS KEYS")
    scan(source, target, "--finish").ends(1, "has restarted")
    assert target.call("GET", "key") == "1"


def refused(tool: Process, why: str) -> None:
    wait("it ends or copies", lambda: not tool.is_running() or "following" in tool.output())
    assert not tool.is_running(), tool.output()
    tool.ends(1, why)


def test_slip_of_running_the_way_back_again() -> None:
    source, target = Slotcast(), Redis()
    source.call("SET", "key", "old")
    finish(source, target, following(source, target, "--overwrite"))
    target.call("SET", "key", "new")
    refused(scan(source, target, "--overwrite"), "finished earlier")
    assert target.call("GET", "key") == "new"
    target.call("DEL", MARK)
    finish(source, target, following(source, target, "--overwrite"))


def test_slip_of_resuming_from_another_source() -> None:
    source, other, target = Slotcast(), Slotcast(), Redis()
    source.call("SET", "key", "right")
    other.call("SET", "key", "wrong")
    following(source, target).kill()
    refused(scan(other, target), f"another source, {HOST}:{source.port}")
    assert target.call("GET", "key") == "right"
    finish(source, target, following(f"localhost:{source.port}", target))


def test_slip_of_swapping_the_sides() -> None:
    empty, redis = Slotcast(), Redis()
    redis.call("SET", "key", 1)
    refused(scan(empty, redis, "--overwrite"), "the source is empty")
    assert redis.call("KEYS", "*") == ["key"]


def test_a_node_that_hides_its_log_and_restarts_empty_is_not_copied() -> None:
    source, target = Slotcast("--user", "default", "on", "nopass", "~*", "+@all", "-xrange"), Redis()
    source.call("SET", "key", 1)
    tool = following(source, target)
    source.restart()
    wait("it ends or copies", lambda: not tool.is_running() or not target.call("EXISTS", "key"))
    assert target.call("GET", "key") == "1"
    tool.ends(1, "does not report", "LOST ITS KEYS")


def test_writers_at_another_node_hold_up_the_finish() -> None:
    source, target = SlotcastCluster(shards=1), Redis()
    port = next(port for node, port in zip(source.nodes, source.standalone_ports) if node not in source.masters())
    tool = following(source, target)
    passing = ["EVAL", "redis.call('SET', KEYS[1], 1) redis.call('DEL', KEYS[1])", 1, "gone"]
    with Connection(port, timeout=PATIENCE_S) as client:
        for url, request in ((source.url, ["HINCRBY", "hash", "n", 1]), (f"{HOST}:{port}", passing)):
            finishing = scan(url, target, "--finish")
            while finishing.is_running():
                client.call(*request)
            finishing.ends(1, "still takes writes")
    finish(source, target, tool)


def test_a_burst_of_large_values_does_not_fill_the_source() -> None:
    source, target = Redis("redis7", "--rdbcompression", "no"), Redis()
    source.call("DEBUG", "POPULATE", 2000)
    tool = following(source, target)
    source.call("CONFIG", "SET", "maxmemory", "70mb", "maxmemory-policy", "allkeys-random")
    source.call("EVAL", "for n = 1, 50 do redis.call('SET', n, string.rep('x', 1000000)) end", 0)
    scan(source, target, "--finish").ends(0)
    tool.ends(0)
    assert (source.info()["evicted_keys"], target.call("EXISTS", *range(1, 51))) == ("0", 50)


def test_a_late_renewal_brings_the_key_back() -> None:
    source, target = Slotcast(), Redis()
    source.call("SET", "lock", "held", "PXAT", LATER)
    tool = following(source, target)
    target.call("PEXPIRE", "lock", 0)  # As if the old deadline had passed there.
    source.call("PEXPIREAT", "lock", LATER + 1)
    assert "scanned" not in finish(source, target, tool)


def test_an_eviction_just_before_the_last_round_is_noticed() -> None:
    source, target = Redis(), Redis("redis7", "--maxmemory-policy", "volatile-random")
    source.call("SET", "key", 1, "PXAT", LATER)
    for _ in range(20):
        target.call("FLUSHALL")
        tool = following(source, target)
        claim = target.call("GET", MARK).split()[:2]
        finishing = scan(source, target, "--finish")
        # Mostly this is after the tool's confirming round and before the last one; otherwise it is tried again.
        time.sleep(1)
        finishing.pause()
        tool.kill()
        if target.call("GET", MARK).split()[:2] == claim:
            break
        finishing.kill()
    target.call("CONFIG", "SET", "maxmemory", 1)
    wait("the key is evicted", lambda: not target.call("EXISTS", "key"))
    target.call("CONFIG", "SET", "maxmemory", 0)
    finishing.resume()
    finishing.process.wait(PATIENCE_S)
    assert target.call("GET", "key") == "1" or finishing.ends(1, "maxmemory")
