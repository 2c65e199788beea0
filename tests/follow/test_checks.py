"""The checks before an import: each refusal names its cause and remedy, and neither side is changed."""

import re

import pytest

from harness import HOST, Redis, RedisCluster, Server, Slotcast, SlotcastCluster, caught_up, follow, new_port, slotcast
from proxy import mock
from remedies import cluster_of_one
from resp import encode


def earlier_release(**facts: object) -> str:
    """The URL of a mock that has INFO with these facts, and no other command."""
    report = "".join(f"{name}:{value}\r\n" for name, value in {"redis_mode": "standalone", **facts}.items())
    replies = {b"INFO": encode(report).removeprefix(b"*1\r\n"), b"CLUSTER": b"-ERR This instance has cluster support disabled\r\n"}
    return mock(lambda words: replies.get(words[0], b"-ERR unknown command\r\n"))


def traces(source: Server) -> list[object]:
    facts = source.info()
    settings = sorted(source.call("CONFIG", "GET", "*"))
    return [settings, *(facts[name] for name in ("rdb_changes_since_last_save", "sync_full", "total_forks", "master_replid"))]


def test_a_check_changes_neither_side() -> None:
    target = Slotcast()
    for kind in ("redis7", "redis8", "valkey"):
        source = Redis(kind)
        source.pipeline([("SET", "a", 1), ("HSET", "h", "f", 1)])
        before = traces(source)
        assert "warning" not in follow(source, target, "--check").ends(0, "2 keys", "the checks have passed")
        assert traces(source) == before
        scans = source.info()["cmdstat_scan"]
        assert scans.startswith("calls=1,"), "only the sample: INFO rules other types out, also with a module loaded"
    assert target.call("SET", "a", 1, "NX") == "OK"


def test_the_room_is_estimated_from_a_sample() -> None:
    source, target = Redis("valkey", "--list-compress-depth", 1, "--maxmemory-policy", "allkeys-lru"), Slotcast("--maxmemory", "8mb")
    source.call("RPUSH", "list", *(f"{n:x>200}" for n in range(2000)))
    source.call("EVAL", "for n = 1, 40 do redis.call('restore', n, 0, redis.call('dump', 'list'), 'idletime', 5000) end", 0)
    source.pipeline([("SET", n, n) for n in range(2000)], db=3)
    assert int(source.info()["used_memory"]) < 4 << 20
    said = follow(source, target, "--check").ends(1, "raise its maxmemory")
    assert all(idle >= 5000 for idle in source.pipeline(("OBJECT", "IDLETIME", n) for n in range(1, 41)))

    source.call("ACL", "SETUSER", "mover", "on", "nopass", "~*", "+@all", "-dump")
    follow(source, target, "--check", "--source-user", "mover").ends(0, "no sample could be read (NOPERM")

    target.call("CONFIG", "SET", "maxmemory", "32mb")
    follow(source, target).wait_for("following:")
    estimate = float(re.findall(r"take about ([\d.]+) MiB", said)[0]) * (1 << 20)
    assert 0.8 < estimate / int(target.info()["used_memory_dataset"]) < 1.2, said


def test_the_sample_reads_no_large_value() -> None:
    source = Redis()
    source.call("SET", "large", "x" * (2 << 20))
    # MEMORY USAGE looks at five fields unless it is told otherwise.
    source.call("HSET", "uneven", "large", "x" * (1 << 20), *(word for n in range(5000) for word in (n, n)))
    follow(source, Slotcast(), "--check").ends(0, "100 % of that was not measured")
    assert "cmdstat_dump" not in source.info()


def test_all_refusals_come_at_once() -> None:
    source, target = Redis("redis8"), Slotcast("--databases", 4, "--maxmemory", "4mb")
    source.pipeline([("SET", "large", "x" * (8 << 20)), ("XADD", "stream", "*", "f", 1), ("ARSET", "cells", 0, "x")])
    source.pipeline([("VADD", "vectors", "VALUES", 2, 1, 1, "e"), *(("SET", n, n) for n in range(3000))], db=7)
    target.call("SET", "mine", 1)
    tool = follow(source, target, "--spool-dir", "missing")
    tool.ends(1, "type array", "`cells` in database 0", "type vectorset", "`vectors` in database 7", "has run ARSET, VADD")
    said = tool.ends(1, "not empty", "FLUSHALL", "`databases 8`", "raise its maxmemory", "--spool-dir")
    assert said.count("\n- ") == 6
    assert (target.call("INCR", "mine"), source.info()["sync_full"]) == (2, "0")


def test_wrong_servers_are_named() -> None:
    source, target, gone = Redis(), Slotcast(), Redis()
    follow(source, gone).ends(1, "the target is no slotcast")
    gone.kill()
    follow(target, source).ends(1, "serves no PSYNC; add --by-scan", "the order is")
    follow(target, f"localhost:{target.port}").ends(1, "the same server")
    follow(source, source).ends(1, "the same server")
    follow(gone, gone).ends(1, f"the source {HOST}:{gone.port}", "the target cannot be reached")
    old_source, old_target = earlier_release(redis_version="6.2.14"), earlier_release(slotcast_version="0.5.0")
    follow(old_source, old_target).ends(1, "Redis 6.2, and only 7.0 or later", "0.5.0 is too old")


def test_forbidden_commands_are_named() -> None:
    managed, source, target = Redis("valkey", "--rename-command", "PSYNC", "", "--rename-command", "CONFIG", ""), Redis(), Slotcast()
    follow(managed, target).ends(1, "refuses PSYNC", "--by-scan", f"warning: {HOST}:{managed.port} refuses CONFIG")
    source.call("ACL", "SETUSER", "mover", "on", "nopass")
    follow(source, target, "--source-user", "mover").ends(1, "refuses INFO", "+info")
    source.call("ACL", "SETUSER", "mover", "+info")
    target.call("ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all", "-@admin")
    follow(source, target, "--source-user", "mover", "--users").ends(1, "+psync", "+replconf", "+acl|list")
    follow(source, target, "--user", "app").ends(1, "as an administrator")
    source.call("ACL", "SETUSER", "mover", "+psync", "+replconf")
    caught_up(source, target, follow(source, target, "--source-user", "mover"))
    follow(source, target, "--source-user", "mover", "--finish").ends(0)


def test_a_short_backlog_is_given_in_seconds() -> None:
    source, target = Redis("redis7", "--repl-backlog-size", "16kb"), Slotcast()
    follow(source, target, "--check").ends(0, "no writes just now", "CONFIG SET repl-backlog-size 64mb")
    said = ""
    # On a busy machine, the writer may get no turn while the rate is measured.
    for _ in range(10):
        tool = follow(source, target, "--check")
        while tool.is_running():
            source.call("SET", "a", "x" * 100_000)
        if "lasts" in (said := tool.ends(0)):
            break
    assert "16.00 KiB, and lasts less than 1 s" in said


def test_several_shards_take_no_writes_across_them() -> None:
    source, target = Redis(), SlotcastCluster()
    source.pipeline([("RPUSH", "a", 1, 2), ("RPOPLPUSH", "a", "b"), ("RENAME", "b", "c"), ("MSET", "d", 1, "e", 1)])
    follow(source, target, "--check").ends(0, "warning: the source has run RENAME, RPOPLPUSH,", "cluster-shards 1")
    # The node that is asked counts its own replicas, which have applied what it has answered.
    for db in (0, 2):
        target.nodes[0].call("SET", "a", 1, db=db, port=target.standalone_ports[0])
    follow(source, f"{HOST}:{target.standalone_ports[0]}").ends(1, "not empty (keys: 2)")


def test_several_shards_of_version_7_take_one_database(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SLOTCAST_VERSION", "7")
    source, target = Redis(), cluster_of_one("--cluster-shards", 3, "--standalone-port", new_port())
    monkeypatch.delenv("SLOTCAST_VERSION")
    tool = follow(source, target)
    tool.wait_for("following")
    source.call("SET", "a", 1, db=2)
    tool.ends(1, "SET a", "database 2", "complete the target's upgrade")
    follow(source, target, "--abort").ends(0)
    follow(source, target).ends(1, "database 2, and the target has only database 0", "complete the target's upgrade")


def test_a_cluster_needs_a_standalone_port_for_other_databases() -> None:
    source = Redis()
    target = cluster_of_one("--cluster-shards", 1)
    source.call("SET", "a", 1, db=2)
    follow(source, target).ends(1, "only at a standalone-port")


def test_a_reshard_is_refused_before_and_between_runs() -> None:
    source, target = RedisCluster(), Slotcast()
    first, taker = source.nodes[0], source.nodes[2].call("CLUSTER", "MYID")
    first.call("CLUSTER", "SETSLOT", 7, "MIGRATING", taker)
    follow(source.nodes[1], target).ends(1, f"a reshard is under way at {HOST}:{first.port}")
    first.call("CLUSTER", "SETSLOT", 7, "STABLE")
    for named in source.nodes[:2]:
        caught_up(source, target, tool := follow(named, target))
        tool.kill()
    for node in reversed(source.nodes):
        node.call("CLUSTER", "SETSLOT", 7, "NODE", taker)
    follow(source, target).ends(1, "resharded since", "--abort")
    follow(source, target, "--finish").ends(1, "resharded since")


def test_a_mistyped_source_leaves_the_import_alone() -> None:
    source, other, target = Redis(), Redis(), Slotcast()
    caught_up(source, target, tool := follow(source, target))
    tool.wait_for("following")  # The marks may have come within the first copy.
    tool.kill()
    for flags in ([], ["--finish"], ["--by-scan"]):
        follow(other, target, *flags).ends(1, f"importing from another source, {HOST}:{source.port}")
    follow(source, target, "--by-scan").ends(1, "begun without --by-scan")
    caught_up(source, target, follow(f"localhost:{source.port}", target))
    assert (source.info()["sync_full"], other.info()["sync_full"]) == ("1", "0")


def test_bad_command_lines_are_explained() -> None:
    source, target = Redis(), Slotcast()
    follow(source, target, "--finish", "--abort").ends(1, "cannot be used with")
    follow(source, target, "--source-lost").ends(1, "--finish")
    follow(source, target, "--source-lost", "--abort").ends(1, "cannot be used with")
    follow(f"{source.url}/2", target).ends(1, "SOURCE names none")
    follow(source, target, "--source-tls-ca-cert-file", "ca.crt").ends(1, "rediss://")
    follow(source, target, "--master-name", "main").ends(1, "it is no Sentinel")
    assert "secret" not in follow(source, target, f"redis://:secret@{HOST}:{source.port}").ends(1, "unexpected argument")
    slotcast("follow", "--help").ends(0, "SLOTCAST_SOURCE_AUTH")
    slotcast("completions", "bash").ends(0, "--source-tls-key-file")
