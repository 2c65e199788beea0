"""Ways to name a source and to log in on both sides, its users, and what a terminal shows."""

import os
import pty
import subprocess
import tempfile
from pathlib import Path

import certificates
from harness import HOST, Redis, SentinelServer, Server, Slotcast, caught_up, follow, new_port, wait
from programs import SLOTCAST


def test_a_replica_leads_to_its_master_and_then_replaces_it() -> None:
    master, target = Redis(), Slotcast()
    replica = master.new_replica()
    caught_up(master, target, tool := follow(replica, target))
    assert "is a replica, so its master is the source" in tool.output()
    caught_up(master, replica)
    master.kill()
    follow(replica, target, "--check").ends(1, f"needs its master {HOST}:{master.port}")
    replica.call("REPLICAOF", "NO", "ONE")
    caught_up(replica, target, tool)


def test_sentinels_have_their_own_password_and_replace_each_other() -> None:
    master, other, target = Redis(password="master-secret"), Redis(password="master-secret"), Slotcast()
    replica, ports = master.new_replica(), [new_port(), new_port()]

    def sentinel(port: int, peer: int, main: Server) -> Server:
        lines = [f"myid {port:040}", f"monitor main {HOST} {main.port} 2", f"monitor other {HOST} {other.port} 2"]
        file = master.folder / f"sentinel-{port}.conf"
        file.write_text("".join(f"sentinel {line}\n" for line in [*lines, f"known-sentinel main {HOST} {peer} {peer:040}"]))
        return Server("redis7", [file, "--sentinel"], port, "sentinel-secret")

    first, env = sentinel(ports[0], ports[1], master), {"SLOTCAST_SOURCE_AUTH": "master-secret"}
    follow(first, target, env=env).ends(1, "WRONGPASS", "SLOTCAST_SENTINEL_AUTH")
    env["SLOTCAST_SENTINEL_AUTH"] = "sentinel-secret"
    follow(first, target, env=env).ends(1, "watches main, other; choose one with --master-name")
    caught_up(master, target, tool := follow(first, target, "--master-name", "main", env=env))
    follow(first, target, "--master-name", "other", env=env).ends(1, "importing from another source")
    caught_up(master, replica)
    first.kill()
    master.kill()
    replica.call("REPLICAOF", "NO", "ONE")
    second = sentinel(ports[1], ports[0], replica)
    caught_up(replica, target, tool)
    follow(second, target, "--master-name", "main", "--finish", env=env).ends(0)
    assert "secret" not in tool.ends(0)
    assert second.call("ACL", "LOG") == replica.call("ACL", "LOG") == []


def test_a_sentinel_need_not_know_the_masters_user() -> None:
    master, target = Redis("valkey"), Slotcast()
    master.call("ACL", "SETUSER", "mover", "on", ">secret", "+@all")
    sentinel = SentinelServer(master, "main")
    caught_up(master, target, follow(f"redis://mover:secret@{HOST}:{sentinel.port}", target))
    assert "user=mover" in master.call("CLIENT", "LIST", "TYPE", "replica")


def test_a_password_goes_only_to_its_own_side() -> None:
    source, target = Redis(password="secret"), Slotcast(password="secret")
    said = follow(source, target, env={"REDISCLI_AUTH": "secret"}).ends(1, "the source", "NOAUTH", "SLOTCAST_SOURCE_AUTH")
    said += follow(source, target, env={"SLOTCAST_SOURCE_AUTH": "secret"}).ends(1, "the target", "NOAUTH", "REDISCLI_AUTH")
    said += follow(*(f"redis://:wrong-secret@{HOST}:{side.port}" for side in (source, target))).ends(1, "WRONGPASS")
    assert "secret" not in said


def test_each_side_has_its_own_certificates_and_user() -> None:
    folder, ports = Path(tempfile.gettempdir()), [new_port(), new_port()]
    theirs, ours = (certificates.flags(certificates.make(folder / name)) for name in ("theirs", "ours"))
    source = Redis("redis7", "--tls-port", ports[0], *theirs, password="one")
    target = Slotcast("--tls-port", ports[1], *ours, password="two")
    source.call("ACL", "SETUSER", "reader", "on", ">source-secret", "~*", "&*", "+@all", "-@write")
    target.call("ACL", "SETUSER", "writer", "on", ">target-secret", "~*", "+@all")
    urls, env = [f"rediss://{HOST}:{port}" for port in ports], {"SLOTCAST_SOURCE_AUTH": "source-secret", "REDISCLI_AUTH": "target-secret"}
    flags = ["--source-user", "reader", "--user", "writer", *ours]
    follow(*urls, *flags, env=env).ends(1, "the source", "--source-tls-ca-cert-file")
    flags += [str(word).replace("--tls", "--source-tls") for word in theirs]
    caught_up(source, target, tool := follow(*urls, *flags, env=env))
    caught_up(source, target, tool)
    said = "".join(follow(*urls, *flags, action, env=env).ends(0) for action in ("--verify", "--finish"))
    assert "secret" not in said + tool.ends(0) + str(target.call("IMPORT", "STATUS", 0))
    refused = source.call("ACL", "LOG") + target.call("ACL", "LOG")
    assert not refused, refused


def test_users_are_copied_on_request() -> None:
    for kind in ("redis7", "redis8", "valkey"):
        source, target, env = Redis(kind, password="old"), Slotcast(), {"SLOTCAST_SOURCE_AUTH": "old"}
        source.call("ACL", "SETUSER", "shop", "on", ">word", "~shop:*", "+@read", "(~log +rpush)")
        follow(source, target, "--check", "--users", env=env).ends(0)
        assert target.call("ACL", "USERS") == ["default"]
        caught_up(source, target, tool := follow(source, target, "--users", env=env))
        assert "1 users copied\nthe user default differs" in tool.output()
        assert target.call("AUTH", "shop", "word") == target.call("ACL", "DRYRUN", "shop", "RPUSH", "log", 1) == "OK"
        assert target.call("ACL", "DRYRUN", "shop", "GET", "other") != "OK"
        follow(source, target, "--finish", "--all-users", env=env).ends(0)
        assert target.call("AUTH", "old") == "OK"
        tool.ends(0)


def test_a_terminal_gets_one_line_that_is_redrawn() -> None:
    source, target, (screen, terminal), shown = Redis(), Slotcast(), pty.openpty(), bytearray()
    subprocess.Popen([SLOTCAST, "follow", source.url, target.url], stdout=terminal, stderr=terminal, env={**os.environ, "TERM": "xterm"})
    os.close(terminal)

    def is_redrawn() -> bool:
        shown.extend(os.read(screen, 1 << 16))
        return shown.count(b"following: lag") >= 2

    wait("the lag is shown twice", is_redrawn)
    assert b"\n" not in shown.split(b"following: lag")[1]
