"""The remedies that `slotcast restore` and `--load` offer."""

import os
import shlex
import shutil
from pathlib import Path

import pytest

import certificates
from contents import assert_same
from harness import HOST, Process, Redis, Server, Slotcast, follow, new_port, slotcast, wait
from remedies import cluster_of_one, filled, new_folder, restart_with, taken, wait_serving
from resp import encode
from test_checks import earlier_release


def assert_arrived(source: Server, target: Server) -> None:
    assert_same(source, target)
    follow(source, target, "--verify").ends(0, " 0 different, 0 not compared")


def saved(source: Server) -> Path:
    source.call("SAVE")
    return source.folder / "dump.rdb"


def backup_of(source: Server) -> Path:
    slotcast("backup", source.url, folder := new_folder()).ends(0)
    return folder


def in_background(source: Server, command: str) -> None:
    source.call(command)
    wait("the file is written", lambda: source.info()["rdb_bgsave_in_progress"] == source.info()["aof_rewrite_in_progress"] == "0")


def logging(kind: str = "redis7") -> Redis:
    """A source with keys both in its base file and in its incremental one."""
    source = filled(Redis(kind, "--appendonly", "yes", "--appendfsync", "always"))
    in_background(source, "BGREWRITEAOF")
    source.call("SET", "later", 1)
    return source


def files_ending_in(source: Server, end: bytes) -> Path:
    folder = Path(shutil.copytree(source.folder / "appendonlydir", new_folder() / "appendonlydir"))
    with next(folder.glob("*.incr.aof")).open("ab") as file:
        file.write(end)
    return folder


def start(*flags: object) -> Process:
    return slotcast("--bind", HOST, "--port", new_port(), *flags)


def test_a_damaged_log_is_cut_in_a_copy_of_its_folder() -> None:
    source, target = logging(), Slotcast()
    said = slotcast("--load", files_ending_in(source, b"damage\r\n"), "--to", target.url).ends(1, "copy its whole folder")
    damaged = Path(taken(r"(\S+) cannot be loaded", said))
    copy = Path(shutil.copytree(damaged.parent, new_folder() / "copy"))
    os.truncate(copy / damaged.name, int(taken(r"cut to (\d+) bytes", said)))
    slotcast("--load", copy, "--to", target.url).ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_a_node_starts_without_a_damaged_log_and_gets_it_when_mended() -> None:
    source = logging()
    folder = files_ending_in(source, b"damage\r\n")
    said = start("--dir", folder.parent, "--appendonly", "yes").ends(1)
    target = Slotcast()
    restart_with(target, "--dir", folder.parent)
    target.wait_for("once that is mended")
    os.truncate(taken(r"(\S+) cannot be loaded", said), int(taken(r"cut to (\d+) bytes", said)))
    slotcast(*shlex.split(taken("once that is mended: slotcast (.*)", target.output()))).ends(0)
    assert_arrived(source, target)

    folder = files_ending_in(source, b"damage\r\n")
    shutil.move(taken(r"move (\S+) away", start("--dir", folder.parent, "--appendonly", "yes").ends(1)), new_folder())
    restart_with(target, "--dir", folder.parent, "--appendonly", "yes")
    assert target.call("DBSIZE") == 0


@pytest.mark.long
def test_the_files_behind_a_damaged_one_are_emptied() -> None:
    source = filled(Redis("redis7", "--appendonly", "yes", "--aof-use-rdb-preamble", "no", "--appendfsync", "always"))
    in_background(source, "BGREWRITEAOF")
    folder = files_ending_in(source, encode("SET", "given up", 1))
    base = next(folder.glob("*.base.aof"))
    base.write_bytes(base.read_bytes() + b"damage\r\n")
    said = start("--load", folder).ends(1, "empty the files that are listed after it")
    os.truncate(base, int(taken(r"cut to (\d+) bytes", said)))
    os.truncate(next(folder.glob("*.incr.aof")), 0)
    assert_arrived(source, Slotcast("--load", folder))


def test_a_source_that_is_too_old_to_follow_is_sent_as_a_file() -> None:
    said = follow(earlier_release(redis_version="6.2.14"), target := Slotcast()).ends(1)
    assert "--by-scan" not in said, "which refuses it too"
    source = filled(Redis())  # No Redis 6 is at hand.
    in_background(source, taken(r"run (\w+),", said))
    values = {"FILE": source.folder / "dump.rdb", "URL": target.url}
    slotcast(*(values.get(word, word) for word in taken("`slotcast (.*?)`", said).split())).ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_a_truncated_log_is_allowed() -> None:
    source = logging()
    folder = files_ending_in(source, b"*3\r\n$3\r\nSET")
    name, value = taken(r"only with (\S+ \w+)", start("--load", folder, "--aof-load-truncated", "no").ends(1)).split()
    assert_arrived(source, Slotcast("--load", folder, f"--{name}", value))


@pytest.mark.long
def test_a_log_with_unknown_commands_is_written_anew() -> None:
    source = logging("redis8")
    source.pipeline([("ARSET", "cells", 0, 1), ("DEL", "cells")])
    said = start("--load", source.folder / "appendonlydir").ends(1)
    for command, result in zip(taken(r"Run (\w+ or \w+)", said).split(" or "), ["appendonlydir", "dump.rdb"]):
        assert command.startswith("BG"), f"{command} blocks the source"
        in_background(source, command)
        assert_arrived(source, Slotcast("--load", source.folder / result))


@pytest.mark.long
def test_a_node_gets_the_files_databases() -> None:
    source = logging()
    source.call("SET", "far", 1, db=7)
    for path in (saved(source), source.folder / "appendonlydir"):
        count = 1 + int(taken(r"`databases` above (\d+)", start("--load", path, "--databases", 4).ends(1)))
        assert_arrived(source, Slotcast("--load", path, "--databases", count))


@pytest.mark.long
def test_a_cluster_is_filled_at_its_standalone_port() -> None:
    source, target, port = filled(Redis()), cluster_of_one("--cluster-shards", 1), new_port()
    source.call("SET", "far", 1, db=7)
    path = saved(source)
    flag = taken(r"say (\S+) HOST:PORT as well", start("--load", path, "--cluster-enabled", "yes").ends(1))
    slotcast("--load", path, flag, f"{target.url}/2").ends(1, "the URL can name none")
    slotcast("--load", path, flag, target.url).ends(1, "only at a standalone-port: name that port")
    restart_with(target, "--standalone-port", port)
    wait_serving(target)
    slotcast("--load", path, "--cluster-enabled", "yes", flag, f"{HOST}:{port}").ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_a_file_that_a_cluster_leaves_is_brought_in() -> None:
    source, target = filled(Redis()), cluster_of_one()
    shutil.copy(saved(source), target.folder)
    restart_with(target)
    wait_serving(target)
    target.wait_for("bring them in with")
    slotcast(*shlex.split(taken("bring them in with: slotcast (.*)", target.output()))).ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_each_of_several_files_can_be_named() -> None:
    source, target = logging(), Slotcast()
    saved(source)
    for words in (lambda path: ["restore", path, target.url], lambda path: ["--load", path, "--to", target.url]):
        for path in taken("name one of them: (.*)", slotcast(*words(source.folder)).ends(1)).split(", "):
            target.call("FLUSHALL")
            slotcast(*words(path)).ends(0)
            assert_arrived(source, target)


@pytest.mark.long
def test_the_password_comes_from_the_named_variable() -> None:
    source, target = filled(Slotcast()), Slotcast(password="secret")
    folder = backup_of(source)
    slotcast("restore", target.url, folder).ends(1, "`restore DIR URL`")
    for words in (["restore", folder, target.url], ["--load", folder, "--to", target.url]):
        target.call("FLUSHALL")
        slotcast(*words, env={taken(r"set (\w+_AUTH)", slotcast(*words).ends(1)): "secret"}).ends(0)
        assert_same(source, target)


@pytest.mark.long
def test_what_was_kept_is_overwritten() -> None:
    source, target = filled(Slotcast()), filled(filled(Slotcast()))
    source.pipeline([("ACL", "SETUSER", "shop", "+get"), ("ACL", "SETUSER", "default", "-lolwut")])
    target.call("ACL", "SETUSER", "shop", "+set")
    words = ["restore", backup_of(source), target.url]
    said = slotcast(*words).ends(0, "and the keys too")
    for name, rule in [("shop", "+get"), ("default", "-lolwut")]:
        slotcast(*words, taken(rf"the user {name} .*\((\S+) overwrites", said)).ends(0)
        assert rule in str(target.call("ACL", "GETUSER", name))
    filled(target)
    slotcast(*words, taken(r"\((\S+) overwrites them", said)).ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_the_certificates_are_named_one_by_one() -> None:
    folder, port = certificates.make(new_folder()), new_port()
    source, target = filled(Redis()), Slotcast("--tls-port", port, *certificates.flags(folder))
    words = ["--load", saved(source), "--to", f"rediss://{HOST}:{port}", "--tls-cert-file", folder / "node.crt"]
    no_authorities = {"SSL_CERT_FILE": os.devnull, "SSL_CERT_DIR": str(new_folder())}
    words += [taken(r"name one with (\S+)", slotcast(*words, env=no_authorities).ends(1)), folder / "ca.crt"]
    words += [taken(r"needs both \S+ and (\S+)", slotcast(*words).ends(1)), folder / "node.key"]
    slotcast(*words).ends(0)
    assert_arrived(source, target)


@pytest.mark.long
def test_a_single_nodes_log_is_brought_into_a_cluster() -> None:
    source, target, single = filled(Slotcast(journal=True)), cluster_of_one(), new_folder()
    shutil.copytree(source.folder / "slotcast-aof", target.folder / "slotcast-aof")
    restart_with(target)
    wait_serving(target)
    target.wait_for("a single node's log")
    said = target.output().replace(taken(r"an empty folder (\S+),", target.output()), str(single))
    shutil.copytree(target.folder / "slotcast-aof", single / "slotcast-aof")
    converter = slotcast(*taken("start and stop `slotcast (.*?)`", said).split())
    converter.wait_for("ready to accept")
    converter.terminate()
    slotcast(*shlex.split(taken("bring its keys in with: slotcast (.*)", said))).ends(0)
    assert_arrived(source, target)
