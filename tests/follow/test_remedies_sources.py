"""The remedies for a source that is too old, too large, or keeps something to itself."""

import resource

import pytest

from clusters import SLOTS
from conda_servers import REDIS_6, install_server
from contents import contents
from disguises import Disguise
from harness import HOST, Cluster, Redis, RedisCluster, Server, Slotcast, follow, new_port, slotcast, wait
from loopback import BUS_OFFSET
from moves import cut_over, following
from programs import binary
from remedies import filled, move, new_folder, taken
from streams import state
from test_remedies_files import assert_arrived, in_background
from workload import library

USUAL_OPEN_FILES = 1024


@pytest.mark.long
def test_redis_6_is_sent_as_a_file_or_upgraded() -> None:
    install_server(REDIS_6)
    source = filled(Server("redis6", []))
    loaded = Slotcast()
    followed = Slotcast()
    said = follow(source, followed).ends(1, "is Redis 6.2", "upgrade it")
    in_background(source, taken(r"run (\w+),", said))
    values = {"FILE": source.folder / "dump.rdb", "URL": loaded.url}
    slotcast(*(values.get(word, word) for word in taken("`slotcast (.*?)`", said).split())).ends(0)
    source.terminate()
    source.words[0] = binary("redis7")
    source.launch()
    assert source.call("DBSIZE") == 16
    assert_arrived(source, loaded)
    move(source, followed)


@pytest.mark.long
def test_a_source_without_a_replication_id_is_scanned() -> None:
    source = filled(Redis())
    target = Slotcast()
    url = Disguise(source, "^master_replid").url
    said = follow(url, target).ends(1, "no replication id")
    follow(url, target, taken("no replication id.*(--abort)", said)).ends(0)
    move(source, target, taken("no replication id.*(--by-scan)", said), urls=(url, target.url))


class SilentCluster(Cluster):
    """Its masters know each other from their files. `noaddr` stops their gossip, which would take the whole machine."""

    def __init__(self, count: int) -> None:
        ports = [new_port() for _ in range(count)]
        folder = new_folder()

        def start(own: int) -> Server:
            with (folder / str(own)).open("w") as file:
                for n, port in enumerate(ports):
                    flag = "myself" if port == own else "noaddr"
                    slots = f"{n * SLOTS // count}-{(n + 1) * SLOTS // count - 1}"
                    print(f"{port:040} {HOST}:{port}@{port + BUS_OFFSET} {flag},master - 0 0 {n + 1} connected {slots}", file=file)
            return Server("redis7", ["--save", "", "--hz", 1, "--cluster-enabled", "yes", "--cluster-config-file", file.name], own)

        self.nodes = [start(port) for port in ports]
        wait("all serve", lambda: all("cluster_state:ok" in node.call("CLUSTER", "INFO") for node in self.nodes))


@pytest.mark.long
def test_more_than_256_masters_are_scanned() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (USUAL_OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    source = SilentCluster(257)
    target = Slotcast()
    keys = [str(n) for n in range(50)]
    for key in keys:
        source.call("INCR", key)
    flag = taken(r"more than 256 masters; add (\S+)", follow(source, target).ends(1))
    tool = following(source, target, flag)
    for key in keys:
        source.call("INCR", key)
    follow(source, target, flag, "--finish").ends(0)
    tool.ends(0)
    follow(source, target, "--verify").ends(0, " 0 different, 0 not compared")
    assert contents(target) == dict.fromkeys(keys, ("string", "2", -1))


@pytest.mark.long
def test_hidden_stream_settings_arrive_by_scan() -> None:
    source = Redis("redis8", "--stream-idmp-maxsize", 7, "--rename-command", "CONFIG", "")
    target = Slotcast()
    flag = taken(r"other stream-idmp-\* settings, add (\S+)", follow(source, target, "--check").ends(0))
    tool = following(source, target, flag)
    source.call("XADD", "new", "IDMP", "p", 1, "*", "a", 1)
    follow(source, target, flag, "--finish").ends(0)
    tool.ends(0)
    assert_arrived(source, target)
    assert state(target, "new")["idmp-maxsize"] == 7


@pytest.mark.long
def test_the_target_gets_the_same_stream_setting() -> None:
    source = filled(Redis("redis8", "--stream-idmp-maxsize", 7))
    target = Slotcast()
    said = follow(source, target, "--check").ends(0, "have the same setting")
    target.call("CONFIG", "SET", *taken(r"has (stream-idmp-\w+ \d+)", said).split())
    move(source, target)
    target.call("XADD", "new", "IDMP", "p", 1, "*", "a", 1)
    assert state(target, "new")["idmp-maxsize"] == 7


@pytest.mark.long
def test_libraries_are_compared_with_the_named_right() -> None:
    """The remark does not stop a cutover, so a second target shows what the right is worth."""
    source = filled(RedisCluster())
    targets = [Slotcast(), Slotcast()]
    for master in source.masters():
        master.pipeline([("FUNCTION", "LOAD", library("kept")), ("ACL", "SETUSER", "default", "-function|dump")])
    for target in targets:
        following(source, target)
    right = taken(r"not compared, which needs (\S+):", follow(source, targets[0], "--finish").ends(0))
    for master in source.masters():
        master.call("ACL", "SETUSER", "default", right)
    assert "not compared" not in cut_over(source, targets[1])


@pytest.mark.long
def test_a_scan_gets_the_right_to_touch_nothing() -> None:
    source = filled(Redis("redis8", "--maxmemory", "200mb", "--maxmemory-policy", "allkeys-lru"))
    target = Slotcast()
    source.call("ACL", "SETUSER", "default", "-client|no-touch")
    said = follow(source, target, "--by-scan", "--check").ends(0)
    source.call("ACL", "SETUSER", "default", taken(r"evicts next; give its user (\S+)", said))
    assert "evicts next" not in follow(source, target, "--by-scan", "--check").ends(0)
    move(source, target, "--by-scan")


@pytest.mark.long
def test_what_valkey_does_otherwise_is_scanned() -> None:
    source = Redis("valkey")
    target = Slotcast()
    source.pipeline(("GEOADD", "places", 1, 1, n) for n in range(200))
    tool = following(source, target)
    source.call("GEOSEARCHSTORE", "to", "places", "FROMLONLAT", 1, 1, "BYRADIUS", 1, "km", "COUNT", 5)
    tool.ends(1, "GEOSEARCHSTORE", "--abort", "--by-scan")
    follow(source, target, "--abort").ends(0)
    move(source, target, "--by-scan")
