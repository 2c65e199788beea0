"""The remedies for a server that cannot be found, logged in to or asked."""

import re

import pytest

import certificates
from harness import HOST, Redis, RedisCluster, Sentinel, Server, Side, Slotcast, follow, new_port, wait
from moves import following
from remedies import filled, move, new_folder, taken

MOVER = ("--source-user", "mover")
# The source's rules for its user, the tool's flags, and the complaint whose line names the rights that end it.
RIGHTS = [
    ("", [], "refuses INFO"),
    ("+info +replconf", [], "refuses PSYNC"),
    ("+info +psync", [], "refuses REPLCONF"),
    ("+info +psync +replconf", [], "refuses CONFIG GET"),
    ("+info +psync +replconf", [], "not all keys"),
    ("+info +psync +replconf", ["--users"], "users cannot be read"),
    ("+info", ["--by-scan"], "--by-scan needs"),
]
CLUSTER_RIGHTS = [
    ("+info +psync +replconf", [], "its user needs"),
    ("+info +psync +replconf +cluster|slots", [], "whether slots are moving"),
]


def allow(side: Side, *rules: str) -> None:
    for master in side.masters():
        master.call("ACL", "SETUSER", "mover", "on", "nopass", *rules)


def grant_and_move(source: Side, target: Side, restricted: Side, flags: list[str], complaint: str) -> None:
    check = follow(source, target, *flags, "--check")
    wait("the check ends", lambda: not check.is_running())
    remedy = taken(f"{complaint}(.*)", check.output())
    if "~*" in restricted.call("ACL", "GETUSER", "mover"):
        remedy = remedy.replace("%R~* unless the user has all keys", "")
    allow(restricted, *re.findall(r"\+[a-z|-]+|%R~\*", remedy))
    assert complaint not in follow(source, target, *flags, "--check").ends(0)
    move(source, target, *flags)


@pytest.mark.long
def test_the_named_rights_suffice_at_the_source() -> None:
    for rules, flags, complaint in RIGHTS:
        source, target = filled(Redis("redis8")), Slotcast()
        source.call("XADD", "stream", "1-1", "a", 1, db=2)
        allow(source, *rules.split())
        grant_and_move(source, target, source, [*MOVER, *flags], complaint)


@pytest.mark.long
def test_the_named_rights_suffice_at_a_cluster() -> None:
    source = filled(RedisCluster())
    for rules, flags, complaint in CLUSTER_RIGHTS:
        allow(source, "-@all", *rules.split())
        grant_and_move(source, Slotcast(), source, [*MOVER, *flags], complaint)


@pytest.mark.long
def test_the_named_rights_suffice_at_the_target() -> None:
    for target, rules, flags, complaint in [
        (Slotcast(), "~* +@all -info", [], "does not tell its memory"),
        (Redis(), "~* +@all -client", ["--by-scan"], "--by-scan needs"),
        (Redis(), "~* +@all -scan -dump -function|dump", ["--by-scan"], "--by-scan needs"),
    ]:
        allow(target, *rules.split())
        grant_and_move(filled(Redis()), target, target, ["--user", "mover", *flags], complaint)


@pytest.mark.long
def test_an_administrator_logs_in_at_the_target() -> None:
    source, target = filled(Redis()), Slotcast()
    allow(target, "~*", "+@all", "-@admin")
    flag = taken(r"as an administrator, with (\S+)", follow(source, target, "--user", "mover").ends(1))
    move(source, target, flag, "default")


@pytest.mark.long
def test_rights_that_are_lost_while_following() -> None:
    for by_scan in (False, True):
        source, target = filled(Redis()), Slotcast()
        tool = following(source, target)
        source.pipeline([("ACL", "SETUSER", "default", "-psync", "-replconf"), ("CLIENT", "KILL", "TYPE", "replica")])
        said = tool.ends(1, "give up with --abort and use --by-scan")
        if by_scan:
            follow(source, target, "--abort").ends(0)
            move(source, target, "--by-scan")
        else:
            source.call("ACL", "SETUSER", "default", *taken("Its user needs (.*?);", said).split())
            move(source, target)


@pytest.mark.long
def test_by_scan_works_wherever_it_is_offered() -> None:
    forbidding = Redis()
    forbidding.call("ACL", "SETUSER", "default", "-psync")
    for source, target, flags, remedy in [
        (Slotcast(), Slotcast(), [], "serves no PSYNC; add --by-scan"),
        (Redis("redis7", "--rename-command", "PSYNC", ""), Slotcast(), [], "add --by-scan, which does without it"),
        (forbidding, Slotcast(), [], "or add --by-scan"),
        (Redis(), Redis(), [], "only --by-scan writes to a Redis"),
        (Slotcast(), Redis(), ["--finish"], "a Redis as URL needs --by-scan"),
    ]:
        follow(filled(source), target, *flags).ends(1, remedy)
        move(source, target, "--by-scan")


@pytest.mark.long
def test_the_first_variable_that_is_named_takes_the_password() -> None:
    for source, target in [(Redis(password="secret"), Slotcast()), (Redis(), Slotcast(password="secret"))]:
        variable = taken(r"(\w+_AUTH)", follow(filled(source), target).ends(1))
        move(source, target, env={variable: "secret"})


@pytest.mark.long
def test_each_step_towards_tls_names_the_next() -> None:
    folder, port = certificates.make(new_folder()), new_port()
    source, target = filled(Redis("redis7", "--tls-port", port, *certificates.flags(folder))), Slotcast()
    url = taken(r"needs (rediss://)", follow(f"{HOST}:{port}", target).ends(1)) + f"{HOST}:{port}"
    flags = [taken(r"(--\S*ca-cert-file)", follow(url, target).ends(1)), folder / "ca.crt"]
    follow(f"{HOST}:{port}", target, *flags).ends(1, "must then begin with rediss://")
    flags += [taken(r"(--\S*tls-cert-file)", follow(url, target, *flags).ends(1)), folder / "node.crt"]
    flags += [taken(r"(--\S*key-file)", follow(url, target, *flags).ends(1)), folder / "node.key"]
    move(source, target, *flags, urls=(url, target.url))


@pytest.mark.long
def test_the_right_servers_are_named_after_the_wrong_ones() -> None:
    source, target = filled(Sentinel()), Slotcast()
    (file := new_folder() / "sentinel.conf").touch()
    idle = Server("redis7", [file, "--sentinel"])
    for first, second, flags, remedy in [
        (target.url, source.master, [], "the order is `follow SOURCE URL`"),
        (source.master.url, source.master, [], "name the new one as URL"),
        (f"{source.master.url}/2", target, [], "SOURCE names none"),
        (source.master.url, target, ["--master-name", source.NAME], "name one, or leave --master-name out"),
        (idle.url, target, [], "name another, or the master itself"),
        (Redis("redis7", "--cluster-enabled", "yes").url, target, [], "name a node of the cluster that has the keys"),
        (source.master.url, target, ["--finish"], "`slotcast follow SOURCE URL` begins one"),
    ]:
        follow(first, second, *flags).ends(1, remedy)
    move(source.master, target)
    move(source, Slotcast(), "--master-name", source.NAME)


@pytest.mark.long
def test_the_master_of_a_target_that_is_a_replica() -> None:
    source, target = filled(Slotcast()), Redis()
    follow(source, target.new_replica(), "--by-scan").ends(1, "name its master")
    move(source, target, "--by-scan")


@pytest.mark.long
def test_masters_get_the_same_login_and_users() -> None:
    source, target = filled(RedisCluster()), Slotcast()
    allow(source.nodes[0], "~*", "+@all")
    follow(source, target, *MOVER).ends(1, "with the same login")
    allow(source, "~*", "+@all")
    allow(source.nodes[1], "&news")
    follow(source, target, *MOVER, "--users").ends(1, "differ in the user mover; make them agree")
    allow(source, "&news")
    move(source, target, *MOVER, "--users")
    assert "mover" in target.call("ACL", "USERS")


@pytest.mark.long
def test_users_that_the_target_refuses_are_set_by_hand() -> None:
    source, target = filled(Redis("valkey")), Slotcast()
    source.call("ACL", "SETUSER", "shop", "on", "nopass", "+get")
    allow(target, "~*", "+@all", "-acl|setuser")
    follow(source, target, "--user", "mover", "--users").ends(1, "shop", "set the rest by ACL SETUSER, and leave --users")
    target.call("ACL", "SETUSER", "shop", "on", "nopass", "+get")
    move(source, target, "--user", "mover")


@pytest.mark.long
def test_the_master_is_named_for_a_long_chain_of_replicas() -> None:
    source, target = filled(Redis()), Slotcast()
    last = source
    for _ in range(8):
        last = Redis("redis7", "--replicaof", HOST, last.port)
    follow(last, target).ends(1, "a replica of replicas; name the master")
    move(source, target)
