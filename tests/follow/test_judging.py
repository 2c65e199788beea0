"""Writes that an import takes, but that the target would refuse from a client. Each remedy is followed as its message words it."""

import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

import pytest

from harness import PATIENCE_S, Redis, Side, Slotcast, SlotcastCluster, caught_up, follow, slotcast, wait
from remedies import restart_with
from resp import Connection, ReplyError
from test_commands import following, send

Requests = Sequence[Sequence[object]]
SHORT_REQUESTS = ("--proto-max-bulk-len", "1mb")
REFUSAL = "the target will refuse"


def requests(text: str) -> Requests:
    return [request.split() for request in text.split(";")]


def errors(port: int, sent: Requests) -> list[str]:
    """What a plain client is refused."""
    found = []
    with Connection(port, timeout=PATIENCE_S) as connection:
        for request in sent:
            try:
                connection.call(*request)
            except (ReplyError, OSError) as error:
                found.append(str(error))
    return found


def fence(source: Side, is_on: bool = True) -> None:
    for master in source.masters():
        master.call("CONFIG", "SET", "min-replicas-to-write", 99 if is_on else 0)


def finish(source: Side, target: Side, *flags: str) -> str:
    fence(source)
    return follow(source, target, "--finish", *flags).ends(0, "the target takes writes")


def advised(said: str, start: str) -> list[str]:
    """The last command with this beginning that a message has quoted."""
    return re.findall(f"`({start}[^`]*)`", said)[-1].split()


def test_refusals_count_once_and_their_remedies_work() -> None:
    source = Redis("redis8")
    target = SlotcastCluster(*SHORT_REQUESTS)
    plain = target.standalone_ports[0]
    # `b` and `f` have different slots in the first shard, so the import takes the move.
    application = [
        ("EVAL", "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])", 2, "a", "c"),
        *requests("RPUSH b 1; LMOVE b f LEFT LEFT; DEL seen; SETBIT seen 20000000 1; SETBIT seen 1 1"),
    ]
    mixed = requests("MULTI; INCR n; SELECT 2; INCR n; SELECT 0; EXEC")
    tool = following(source, target)
    source.pipeline([*application, *mixed])
    tool.wait_for("these writes are theirs or a transaction's: 1 so far, such as INCR a with INCR c")
    source.pipeline([*application] * 20)
    tool.kill()
    source.pipeline(application)
    fence(source)
    counts = [f"22 so far, such as {example}." for example in ("INCR a with INCR c", "LMOVE b", "SETBIT seen")]
    said = follow(source, target, "--finish", "--strict").ends(1, *counts, "with another: 1 so far", "The import stays open")
    assert "READONLY" in errors(plain, requests("SET a 1"))[0]
    for node in target.nodes:
        node.call(*advised(said, "CONFIG SET proto"))
    said = finish(source, target)
    assert [count in said for count in counts] == [True, True, False], said
    assert [error.split()[0] for error in errors(plain, application)] == ["CROSSSLOT"] * 2
    assert errors(plain, mixed)
    assert not errors(plain, requests("RPUSH {t}b 1; LMOVE {t}b {t}f LEFT LEFT"))
    assert "a numbered database" in said
    assert not errors(plain, [("SELECT", 1), *application])
    target.call(*advised(said, "CLUSTER"))
    wait("the application works", lambda: not errors(plain, [*application, *mixed]))


def assert_no_false_alarm(kind: str) -> None:
    source = Redis(kind)
    target = SlotcastCluster()
    tool = follow(source, target, "--strict")
    tool.wait_for("following")
    source.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    application = "MGET a b c; MSET a 1 b 2; DEL a b c; INCR a; SCAN 0 COUNT 100; FLUSHALL"
    for request in requests(application):
        send(source, "SET a 1 PX 1; SET b 1 PX 1; SET c 1 PX 1; DEBUG SLEEP 0.005")
        source.call(*request)
    send(source, "SET a 1 PX 1; SET b 1 PX 1; DEBUG SET-ACTIVE-EXPIRE 1")
    with source.connect() as worker:
        worker.send(b"BLMOVE {q}a {q}b LEFT LEFT 0\r\n")
        wait("the worker waits", lambda: source.info("clients")["blocked_clients"] == "1")
        source.call("RPUSH", "{q}a", 1)
    transaction = requests("MULTI; INCR {t}a; PUBLISH news 1; EXPIRE {t}a 100; SET {t}b 1; EXEC")
    # The import repeats a RENAME only within a shard, as from `b` to `f`.
    spread = requests("MULTI; INCR x; INCR y; DEL a c; SET b 1; RENAME b f; EXEC; RENAME f b; MSETNX m 1 n 1; SADD s 1; SMOVE s t 1")
    numbered = requests("SELECT 1; RPUSH a 1; MULTI; RPOPLPUSH a b; MOVE b 2; EXEC")
    assert not errors(source.port, [*spread, *numbered])
    source.call("CONFIG", "SET", "repl-backlog-size", "16kb", "maxmemory-policy", "allkeys-random")
    source.call("CONFIG", "SET", "maxmemory", int(source.info("memory")["used_memory"]) + 1_000_000)
    assert not errors(source.port, [request for n in range(150) for request in [("SETRANGE", n, 20_000, 1), *transaction]])
    assert int(source.info("stats")["evicted_keys"]) > 0
    assert REFUSAL not in finish(source, target, "--strict") + tool.ends(0)
    assert not errors(target.standalone_ports[0], [*requests(application), *transaction, *spread, *numbered])


def test_expiries_and_evictions_raise_no_alarm() -> None:
    assert_no_false_alarm("redis8")


@pytest.mark.long
def test_redis_7_raises_no_alarm() -> None:
    assert_no_false_alarm("redis7")


@pytest.mark.long
def test_valkey_raises_no_alarm() -> None:
    assert_no_false_alarm("valkey")


def test_strict_stops_until_strings_fit_also_after_a_restart() -> None:
    source = Redis()
    target = Slotcast(*SHORT_REQUESTS, journal=True)
    application = [("DEL", "log"), *[("APPEND", "log", "x" * 600_000)] * 2, ("SET", "page", "x" * 2_500_000)]
    tool = follow(source, target, "--strict")
    tool.wait_for("following")
    source.pipeline(application[:-1])
    tool.ends(1, "1 so far, such as APPEND log", "--strict")
    target.restart()
    source.call(*application[-1])
    fence(source)
    said = follow(source, target, "--finish", "--strict").ends(1, "2 so far, such as SET page")
    target.call(*advised(said, "CONFIG SET proto"))
    assert REFUSAL not in finish(source, target, "--strict")
    assert not errors(target.port, application)


def test_a_missing_read_is_found_in_the_statistics_also_by_scan() -> None:
    source = Redis("redis8")
    target = Slotcast()
    follow(source, target, "--by-scan").wait_for("following")
    source.call("VCARD", "vectors")
    said = follow(source, target, "--by-scan", "--finish", "--strict").ends(1, "has run VCARD", "writes are not judged")
    source.call(*advised(said, "CONFIG RESETSTAT"))
    finish(source, target, "--by-scan", "--strict")
    assert target.call("INCR", "n") == 1


def test_a_strict_restore_fails_until_every_key_is_kept() -> None:
    source = Slotcast()
    target = Slotcast("--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru")
    source.pipeline(("SET", n, "x" * 10_000) for n in range(200))
    backup = Path(tempfile.mkdtemp()) / "backup"
    slotcast("backup", source.url, backup).ends(0)
    slotcast("restore", backup, target.url, "--strict").ends(1, "raise the target's maxmemory")
    slotcast("restore", backup, target.url).ends(0, "evicted")
    slotcast("--load", backup, "--to", target.url, "--strict").ends(1, "raise the target's maxmemory")
    target.call("CONFIG", "SET", "maxmemory", "20mb")
    slotcast("restore", backup, target.url, "--strict").ends(0)
    assert target.call("DBSIZE") == 200


def restart_each(target: SlotcastCluster, ports: Sequence[int]) -> None:
    """With these standalone ports."""
    for node, port in zip(target.nodes, ports):
        restart_with(node, "--standalone-port", port)
        target.wait_serving()


@pytest.mark.long
def test_a_cluster_gets_a_standalone_port() -> None:
    for shards, extra in [(1, "SELECT 1; INCR n"), (3, "SWAPDB 1 2")]:
        source = Redis()
        target = SlotcastCluster(shards=shards)
        restart_each(target, [0, 0, 0])
        application = requests(f"MSET a 1 b 2; {extra}")
        tool = following(source, target)
        source.pipeline(application)
        tool.wait_for("such as MSET a. Restart its nodes one by one with a standalone-port")
        tool.wait_for("databases other than 0: 1 so far")
        restart_each(target, target.standalone_ports)
        finish(source, target, "--strict")
        wait("the application works", lambda port=target.standalone_ports[0], sent=application: not errors(port, sent))
        for node in target.nodes:
            node.kill()


@pytest.mark.long
def test_a_long_transaction_and_many_arguments() -> None:
    source = Redis()
    target = SlotcastCluster("--proto-max-bulk-len", "10mb", shards=1)
    plain = target.standalone_ports[0]
    transaction: Requests = [["MULTI"], *[("SET", "page", "x" * 900_000)] * 14, ["EXEC"]]
    many_arguments = ("SADD", "set", *[1] * (1 << 20))
    tool = following(source, target)
    source.pipeline([*transaction, many_arguments, *requests("PFADD counter a; PFDEBUG TODENSE counter")])
    caught_up(source, target, tool)
    said = finish(source, target)
    assert all(text in said for text in ("a transaction with SET page", "such as PFDEBUG TODENSE")), said
    assert "SADD" not in said
    assert errors(plain, transaction)
    for node in target.nodes:
        node.call(*advised(said, "CONFIG SET proto"))
    assert not errors(plain, [*transaction, many_arguments])


@pytest.mark.long
def test_a_target_that_hides_its_settings_is_not_judged() -> None:
    source = Redis()
    target = Slotcast()
    target.call("ACL", "SETUSER", "default", "-config|get")
    follow(source, target, "--strict").ends(1, "not judged", "+config|get")
    target.call("ACL", "SETUSER", "default", "+config|get")
    follow(source, target, "--strict").wait_for("following")
    finish(source, target, "--strict")
    assert target.call("INCR", "n") == 1
