"""What `--strict` must not let pass, and what it must not fail for."""

import tempfile
from pathlib import Path

import pytest

from harness import Redis, Slotcast, SlotcastCluster, follow, slotcast
from test_commands import following
from test_judging import SHORT_REQUESTS, advised, errors, finish, requests, restart_each


def test_a_restore_fails_if_it_evicts_keys_that_it_has_kept() -> None:
    source = Slotcast()
    target = Slotcast("--maxmemory-policy", "volatile-lru")
    source.pipeline(("SET", n, "x" * 10_000) for n in range(200))
    backup = Path(tempfile.mkdtemp()) / "backup"
    slotcast("backup", source.url, backup).ends(0)
    # Only these can be evicted, and only once most of the others have come.
    target.pipeline(("SET", n, "x" * 20_000, "EX", 10_000) for n in range(100))
    target.call("CONFIG", "SET", "maxmemory", int(target.info("memory")["used_memory"]) + 750_000)
    slotcast("restore", backup, target.url, "--strict").ends(1, "raise the target's maxmemory")
    assert target.call("DBSIZE") < 200


def test_a_restore_counts_again_for_late_evictions() -> None:
    source = Slotcast()
    target = Slotcast()
    source.call("SET", "a", 1)
    backup = Path(tempfile.mkdtemp()) / "backup"
    slotcast("backup", source.url, backup).ends(0)
    slotcast("restore", backup, target.url, "--strict").ends(0)
    assert target.info("commandstats")["cmdstat_exists"].startswith("calls=2,")


def test_a_source_that_does_not_describe_its_commands_hides_none() -> None:
    source = Redis("redis8")
    target = Slotcast()
    source.call("ACL", "SETUSER", "default", "-command")
    following(source, target)
    follow(source, target, "--check", "--strict").ends(0)
    source.call("VCARD", "vectors")
    said = follow(source, target, "--check", "--strict").ends(1, "has run VCARD,")
    source.call(*advised(said, "CONFIG RESETSTAT"))
    finish(source, target, "--strict")


@pytest.mark.long
def test_a_standalone_port_cures_the_commands_that_it_splits() -> None:
    source = Redis()
    target = SlotcastCluster()
    restart_each(target, [0, 0, 0])
    application = requests("MSET a 1 b 2; DEL a b")
    tool = following(source, target)
    source.pipeline(application)
    tool.wait_for("such as MSET a. Restart its nodes one by one with a standalone-port")
    restart_each(target, target.standalone_ports)
    finish(source, target, "--strict")
    assert not errors(target.standalone_ports[0], application)


@pytest.mark.long
def test_a_tool_that_could_not_judge_is_started_again() -> None:
    source = Redis()
    target = Slotcast(*SHORT_REQUESTS)
    target.call("ACL", "SETUSER", "default", "-config|get")
    tool = following(source, target)
    assert "start `slotcast follow` again" in tool.output()
    target.call("ACL", "SETUSER", "default", "+config|get")
    tool.restart()
    source.call("SETBIT", "seen", 20_000_000, 1)
    tool.wait_for("such as SETBIT seen")
    target.call(*advised(tool.output(), "CONFIG SET proto"))
    finish(source, target, "--strict")


@pytest.mark.long
def test_a_follower_calls_no_finished_import_open() -> None:
    source = Redis()
    target = Slotcast(*SHORT_REQUESTS)
    tool = follow(source, target, "--strict")
    tool.wait_for("following")
    tool.pause()
    source.call("SETBIT", "seen", 20_000_000, 1)
    finish(source, target)
    tool.resume()
    tool.ends(0, "the target takes writes")
