"""The remedies for an RDB file that is not loaded."""

import shlex
import shutil

import pytest

from contents import assert_same
from harness import Redis, RedisCluster, Slotcast, follow, slotcast, wait
from remedies import filled, move, restart_with, taken
from test_formats import file
from test_meanings import redis_dir
from test_remedies_files import assert_arrived, in_background, saved

KEPT_NAMES = 100


@pytest.mark.long
def test_a_compressed_file_is_written_anew() -> None:
    """The Valkey at hand cannot compress a whole file, so the refused one is crafted."""
    source = filled(Redis("valkey", "--appendonly", "yes", "--rdbcompression", "no"))
    said = slotcast("--load", file(b"VCS\1\1\0\1\x04\x22\x4d\x18"), "--to", Slotcast().url).ends(1)
    source.call(*taken("run (CONFIG SET .*) there", said).split())
    for command, result in zip(taken(r"then (\w+ or \w+)", said).split(" or "), ["dump.rdb", "appendonlydir"]):
        in_background(source, command)
        target = Slotcast()
        slotcast("--load", source.folder / result, "--to", target.url).ends(0)
        assert_arrived(source, target)


@pytest.mark.long
def test_a_file_with_commands_between_its_keys_is_written_anew() -> None:
    """The Valkey at hand writes no such file, so a command is put behind its keys."""
    source = filled(Redis("valkey"))
    target = Slotcast()
    crafted = file(b"VALKEY081", saved(source).read_bytes()[9:-9], b"\xf2")
    said = slotcast("--load", crafted, "--to", target.url).ends(1, "commands between its keys")
    source.call("RPUSH", "list:0", "later")
    in_background(source, taken(r"a file that (\w+) has written", said))
    slotcast("--load", source.folder / "dump.rdb", "--to", target.url).ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_valkey_saves_again_after_its_slot_migration() -> None:
    source = filled(RedisCluster("valkey"))
    target = Slotcast()
    giver, taker, _ = source.nodes
    giver.call("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1)
    giver.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 1, 3999, "NODE", taker.call("CLUSTER", "MYID"))
    wait("the migration has begun", lambda: taker.call("CLUSTER", "GETSLOTMIGRATIONS"))
    slotcast("--load", saved(taker), "--to", target.url).ends(1, "during a slot migration", "again when that has ended")
    follow(source, target).ends(1, "a reshard is under way", "wait for its end")
    giver.call("DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0)
    wait("it has ended", lambda: all("success" in node.call("CLUSTER", "GETSLOTMIGRATIONS")[0] for node in (giver, taker)))
    for master in source.nodes:
        slotcast("--load", saved(master), "--to", target.url).ends(0)
    assert_same(source, target)
    follow(source, target, "--verify").ends(0, " 0 different, 0 not compared")
    move(source, Slotcast())


@pytest.mark.long
def test_the_keys_of_an_outdated_dump_are_brought_back() -> None:
    node = filled(Slotcast(journal=True))
    restart_with(node, "--appendonly", "no")
    node.call("DEL", "list:0")
    restart_with(node)
    node.wait_for("keys have changed since")
    assert node.call("DBSIZE") == 0
    slotcast(*shlex.split(taken("of that time back: slotcast (.*)", node.output()))).ends(0)
    assert_arrived(filled(Redis()), node)


@pytest.mark.long
def test_a_dump_that_cannot_be_kept_is_brought_in() -> None:
    source = filled(Redis())
    folder = redis_dir(b"redis-ver", b"7.0.0", [("SET", "logged", 1)])
    shutil.copy(saved(source), folder)
    source.call("SET", "logged", 1)
    for number in range(1, KEPT_NAMES + 1):
        (folder / f"dump.redis-{number}.rdb").touch()
    node = Slotcast()
    restart_with(node, "--dir", folder, "--appendonly", "yes")
    node.wait_for("cannot be kept")
    assert node.call("DBSIZE") == 1
    slotcast(*shlex.split(taken("the next save replaces it: slotcast (.*)", node.output()))).ends(0)
    assert_arrived(source, node)
