"""The remedies for a spool whose disk takes no more, or whose writes the target has no room for."""

import random
import re
import time

import pytest

from bad_disk import BadDisk
from caches import MIB, limits
from contents import contents
from harness import Redis, Slotcast, caught_up, follow, wait
from moves import following
from remedies import filled, move, new_folder, taken
from test_room import add_pages, obey


@pytest.mark.long
def test_a_small_disk_gets_room_or_is_replaced() -> None:
    source = filled(Redis())
    target = Slotcast()
    folder = new_folder()
    disk = BadDisk(folder)
    disk.set(capacity=20 * MIB)
    (clutter := folder / "clutter").write_bytes(random.randbytes(10 * MIB))
    said = follow(source, target, "--spool-dir", folder, env=disk.env).ends(1)
    move(source, Slotcast(), taken(r"make room, or name another folder with (\S+)", said), new_folder(), env=disk.env)
    clutter.unlink()
    move(source, target, "--spool-dir", folder, env=disk.env)


@pytest.mark.long
def test_a_disk_that_refuses_writes_is_replaced() -> None:
    # With the larger capacity the spool's small writes pass, and only those of a large value's scratch file fail.
    for capacity, complaint in [(1, "cannot be used"), (2 * MIB, "cannot be written")]:
        source = filled(Redis("redis7", "--rdbcompression", "no"))
        target = Slotcast()
        folder = new_folder()
        disk = BadDisk(folder)
        tool = follow(source, target, "--spool-dir", folder, env=disk.env)
        caught_up(source, target, tool)
        disk.set(capacity=capacity)
        new_copy = [("DEBUG", "CHANGE-REPL-ID"), ("CLIENT", "KILL", "TYPE", "replica")]
        source.pipeline([["MULTI"], *new_copy, ("SETRANGE", "large", 5 * MIB, "x"), ["EXEC"]])
        move(source, target, taken(f"{complaint}: No space .* (--spool-dir)", tool.ends(1)), new_folder(), env=disk.env)


@pytest.mark.long
def test_the_spooled_writes_of_a_lost_source_get_room_or_are_given_up() -> None:
    for keeps_them in (True, False):
        source = filled(Redis())
        target = Slotcast(*limits(4, "noeviction"))
        tool = following(source, target)
        add_pages(source, 4000)
        tool.wait_for("waiting: the target is full")
        add_pages(source, 4000)  # The same writes again push the first ones out of the sockets' buffers.
        wait("the source buffers nothing", lambda s=source: re.search(r"flags=S .* omem=\d{1,5} ", s.call("CLIENT", "LIST")))
        written = contents(source)
        source.kill()
        said = follow(source, target, "--finish", "--source-lost").ends(1, "may hold further writes")
        if keeps_them:
            obey(said, target)
            wait("the spool is applied", lambda t=target, w=written: t.call("DBSIZE") == len(w))
        else:
            tool.terminate()
            time.sleep(int(taken(r"stop it and wait (\d+) s", said)))
        follow(source, target, "--finish", "--source-lost").ends(0)
        arrived = contents(target)
        assert arrived and all(written[key] == value for key, value in arrived.items())
        assert (arrived == written) == keeps_them
