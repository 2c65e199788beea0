"""The remedies for a long outage, a lost master, a full spool and a full machine each lead to a finished move."""

import itertools
import re
import subprocess
import tempfile
import threading
from pathlib import Path

import pytest

from gate import Gate
from harness import Process, Redis, RedisCluster, Slotcast, caught_up, follow, wait
from moves import advised, churn, cut_over, fill, following
from test_cutover_advice import Interposer
from test_source_cost import with_report


@pytest.mark.long
def test_writes_of_surviving_masters_are_stopped() -> None:
    source, target = RedisCluster("redis7", "--cluster-require-full-coverage", "no"), Slotcast()
    caught_up(source, target, following(source, target))
    source.nodes[2].kill()
    survivor = source.nodes[0]

    def write() -> None:
        count = survivor.call("INCR", "b")
        wait("the write arrives", lambda: target.call("GET", "b") == str(count))

    gate = Interposer(target.port, b"STATUS", write)
    follow(source, gate.url, "--finish", "--source-lost").ends(1, "still arrive; run this again when they have stopped")
    follow(source, target, "--finish", "--source-lost").ends(0)
    assert target.call("INCR", "b") == survivor.call("INCR", "b")


@pytest.mark.long
def test_a_full_spool_gets_room_or_another_folder() -> None:
    folder = Path(tempfile.mkdtemp())
    library, is_full = folder / "full_disk.so", folder / "full"
    subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", library, Path(__file__).parent / "fixtures/full_disk.c", "-ldl"], check=True)
    for makes_room in (True, False):
        source, target = Redis("redis7", "--repl-backlog-size", "1mb"), Slotcast()
        gate, is_open = Gate(target.port), threading.Event()
        is_full.touch()
        tool = follow(source, gate.url, env={"LD_PRELOAD": str(library), "FULL_DISK": str(is_full)})
        caught_up(source, target, tool)
        gate.holds = lambda _, is_open=is_open: not is_open.wait()
        for _ in range(40):
            source.call("INCR", "n")
            churn(source, 1)
        tool.wait_for("Make room there; a new run with another --spool-dir may have to copy again")
        if makes_room:
            is_full.unlink()
            wait("the source is relieved", lambda s=source: int(s.info()["mem_total_replication_buffers"]) < 2 << 20)
            is_open.set()
        else:
            tool.kill()
            tool = follow(source, target, "--spool-dir", folder)
        caught_up(source, target, tool)
        cut_over(source, target)
        assert source.info()["sync_full"] == ("1" if makes_room else "2")


@pytest.mark.long
def test_a_machine_without_room_for_held_writes_moves_when_quiet_or_by_scan() -> None:
    source = Redis("redis7", "--repl-backlog-size", "16kb")
    source.call("CONFIG", "SET", "client-output-buffer-limit", "replica 16kb 0 0")
    fill(source, 1)

    def busy_and_small(report: bytes) -> bytes:
        churn(source, 1)
        return re.sub(rb"total_system_memory:\d+", b"total_system_memory:1000000", report)

    quiet, scanned = Slotcast(), Slotcast()
    said = follow(with_report(source, busy_and_small), quiet, "--check").ends(0, "no room for more", "fewer writes", "after --abort")
    assert not advised(said)
    following(source, scanned).kill()
    follow(source, scanned, "--by-scan").ends(1)
    follow(source, scanned, "--abort").ends(0)
    following(source, scanned, "--by-scan")
    churn(source, 1)
    following(source, quiet)
    cut_over(source, scanned, "--by-scan")
    cut_over(source, quiet)


class FakeClock:
    """The time of a process that is started with `env`."""

    def __init__(self) -> None:
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if not library:
            pytest.skip("faketime is not installed")
        self.file, self.hours = Path(tempfile.mkdtemp()) / "offset", itertools.count()
        self.env = {"LD_PRELOAD": str(library), "FAKETIME_TIMESTAMP_FILE": str(self.file), "FAKETIME_NO_CACHE": "1"}
        self.advance()

    def advance(self) -> None:
        draft = self.file.with_suffix(".new")
        draft.write_text(f"+{next(self.hours)}h\n")
        draft.replace(self.file)

    def outlast(self, tool: Process) -> None:
        wait("the tool gives up", lambda: self.advance() or not tool.is_running())


@pytest.mark.long
def test_the_tool_is_run_again_after_an_hour_without_either_side() -> None:
    source, target = Redis(), Slotcast()
    for absent in (source, target):
        clock = FakeClock()
        tool = follow(source, target, env=clock.env)
        source.call("INCR", "n")
        caught_up(source, target, tool)
        absent.pause()
        clock.outlast(tool)
        tool.ends(1, "Giving up after an hour; run the command again to resume")
        absent.resume()
        source.call("INCR", "n")
    following(source, target)
    cut_over(source, target)
    assert (target.call("GET", "n"), source.info()["sync_full"]) == ("4", "1")
