"""usage: pytest operating.py    (CLI=valkey-cli: that instead of redis-cli)
What docs/operate.md and its reference do to a cluster, on one of its own: by redis-cli, by CLUSTER commands and by scripts/cluster. Each test
begins where the one before has ended, and after each all keys must be there."""

import os
import subprocess
from collections import Counter

import pytest

from clusters import SLOTS, ScriptedCluster
from waiting import wait_until

CLI = os.environ.get("CLI", "redis-cli")
SLOTCAST = os.environ["SLOTCAST_BINARY"]
KEYS = [f"key:{n}" for n in range(500)]
NODES = (1, 2, 3)
LIMIT_S = 60
cluster = ScriptedCluster()


@pytest.fixture(scope="module", autouse=True)
def filled_cluster():
    with cluster:
        cluster.wait_all_home()
        await_arranged()
        assert each_key("set {key} {key}") == ["OK"] * len(KEYS)
        yield


@pytest.fixture(autouse=True)
def all_keys_stay():
    yield
    await_arranged()
    assert each_key("get {key}") == KEYS


def cli(*words, typed="", code=0):
    done = subprocess.run([CLI, *map(str, words)], input=typed, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=LIMIT_S)
    assert done.returncode == code, f"{words} ended with {done.returncode}: {done.stdout[-400:]}"
    return done.stdout


def each_key(command):
    said = cli("-c", "-p", cluster.port(1), typed="".join(command.format(key=key) + "\n" for key in KEYS))
    return [line for line in said.splitlines() if not line.startswith("-> Redirected")]


def tool(verb, *words, code=0):
    return cli("--cluster", verb, f"127.0.0.1:{cluster.port(1)}", *words, code=code)


def contains(text, part):
    assert part in text, f"no {part!r} in {text[-400:]!r}"


def name(node):
    return cluster.ask(node, "CLUSTER", "MYID")


def names():
    return {line.split()[0] for line in cluster.ask(1, "CLUSTER", "NODES").splitlines()}


def slots(node):
    return cluster.owned_slots(1, cluster.port(node))


def ranges(node):
    return [(first, last) for first, last, master, *_ in cluster.ask(1, "CLUSTER", "SLOTS") if master[1] == cluster.port(node)]


def has_room(node):
    keys = (f"room:{n}" for n in range(1000))
    own = ranges(node)
    key = next(key for key in keys if any(first <= cluster.ask(1, "CLUSTER", "KEYSLOT", key) <= last for first, last in own))
    return cluster.ask(node, "SET", key, "") == "OK" and cluster.ask(node, "DEL", key) == 1


def copies():
    """How many each shard has, by what the nodes hold and not by what they plan."""
    return list(Counter(shard for node in NODES for shard in cluster.ask(node, "INVALIDATIONS", "STATUS")[::2]).values())


def await_arranged(nodes=NODES):
    def is_arranged():
        said = [[cluster.ask(node, "CLUSTER", word) for word in ("ARRANGE", "HEALTH", "SLOTS")] for node in nodes]
        said = [[steps, [line for line in health if "bear no loss" not in line], owners] for steps, health, owners in said]
        return all(one == [[], ["good"], said[0][2]] for one in said) and all(map(slots, nodes))
    wait_until("no step is left, all agree and each node leads something", is_arranged, LIMIT_S)


def arrange(*wish, has):
    assert cluster.ask(1, "CLUSTER", "ARRANGE", *wish) == "OK"
    wait_until(f"shards have {has} copies", lambda: copies() == has, LIMIT_S)
    await_arranged()
    assert each_key("get {key}") == KEYS


def rebalance(weights, *flags):
    named = [f"{name(node)}={weight}" for node, weight in zip(NODES, weights)]
    said = tool("rebalance", "--cluster-weight", *named, "--cluster-threshold", "0.01", *flags)
    await_arranged()
    for node, weight in zip(NODES, weights):
        assert abs(slots(node) - SLOTS * weight / sum(weights)) < 3, f"node {node} has {slots(node)} slots by {weights}: {said[-400:]}"


def test_rebalance_by_weights_and_back():
    rebalance((501, 500, 499))  # Nearly alike, as slots go one by one.
    rebalance((1, 1, 1))


def test_fix_finds_nothing_left_of_a_reshard_that_was_broken_off():
    slot, before = ranges(1)[0][0], slots(2)
    assert cluster.ask(2, "CLUSTER", "SETSLOT", slot, "IMPORTING", name(1)) == "OK"
    assert cluster.ask(1, "CLUSTER", "SETSLOT", slot, "MIGRATING", name(2)) == "OK"
    wait_until("the slot moves by itself", lambda: slots(2) == before + 1, LIMIT_S)
    await_arranged()
    said = tool("fix", "--cluster-yes")
    contains(said, "All 16384 slots covered")
    assert "Fixing" not in said and "[WARNING]" not in said, said


def test_set_timeout_holds_at_once_and_says_that_no_file_is_written():
    before = cluster.ask(1, "CONFIG", "GET", "cluster-node-timeout")[1]
    contains(tool("set-timeout", 7000), "edit it there")
    assert [cluster.ask(node, "CONFIG", "GET", "cluster-node-timeout")[1] for node in NODES] == ["7000"] * 3
    tool("set-timeout", before)  # Health would name the difference to the nodes that later tests add.


def test_a_backup_brings_all_keys_back_after_flushall():
    folder = cluster.data / "backup"
    folder.mkdir()
    assert cluster.ask(1, "SET", "{b}expiring", "x" * 1_000_000, "EX", 1000) == "OK"
    assert cluster.ask(1, "SADD", "{b}set", *range(5000)) == 5000
    contains(tool("backup", folder), "[OK] Backup created")
    assert [cluster.ask(node, "FLUSHALL") for node in NODES] == ["OK"] * 3
    for file in folder.glob("*.rdb"):
        subprocess.run(["redis-check-rdb", file], check=True, capture_output=True)
        subprocess.run([SLOTCAST, "--load", file, "--to", f"127.0.0.1:{cluster.port(1)}"], check=True, capture_output=True)
    assert (cluster.ask(1, "SCARD", "{b}set"), cluster.ask(1, "TTL", "{b}expiring") > 0) == (5000, True)
    assert cluster.ask(1, "DEL", "{b}set", "{b}expiring") == 2


def test_a_migration_is_cancelled_and_asked_for_again():
    def state():
        newest = cluster.ask(1, "CLUSTER", "GETSLOTMIGRATIONS")[0]
        return newest[newest.index("state") + 1]

    before, slot = slots(1), cluster.ask(1, "CLUSTER", "KEYSLOT", "{b}long")
    # The other node has no room for this, so it cannot be over before it is cancelled.
    assert cluster.ask(1, "SET", "{b}long", "x" * 1_000_000) == "OK"
    assert cluster.ask(2, "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1000) == "OK"
    try:
        assert cluster.ask(1, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", name(2)) == "OK"
        wait_until("it has begun", lambda: state() == "snapshotting", LIMIT_S)
        assert cluster.ask(1, "CLUSTER", "CANCELSLOTMIGRATIONS") == "OK"
        wait_until("it is cancelled", lambda: state() == "cancelled" and not cluster.ask(1, "CLUSTER", "ARRANGE"), LIMIT_S)
    finally:
        cluster.ask(2, "CONFIG", "SET", "maxmemory", 0)
    assert slots(1) == before
    # Leaders keep to the other nodes' limits too, and hear of a change a moment later.
    for node in NODES:
        wait_until(f"node {node} has room again", lambda: has_room(node), LIMIT_S)
    assert cluster.ask(1, "APPEND", "{b}long", "x") == 1_000_001
    contains(cli("-p", cluster.port(1), "cluster", "cancelslotmigrations"), "No migrations ongoing")
    cluster.move_slots(1, 2, slot, slot)
    assert cluster.ask(2, "STRLEN", "{b}long") == 1_000_001


def test_shards_split_and_merge():
    assert cluster.ask(1, "CLUSTER", "ARRANGE", "SHARDS", 5, "DRYRUN"), "no steps are shown"
    assert (cluster.ask(1, "CLUSTER", "ARRANGE"), copies()) == ([], [3] * 3)
    arrange("SHARDS", 5, has=[3] * 5)
    arrange("SHARDS", 0, has=[3] * 3)


def test_shards_get_fewer_copies_and_more():
    arrange("COPIES", 1, has=[1] * 3)
    arrange("COPIES", 3, has=[3] * 3)


def test_the_script_adds_a_node_and_removes_it():
    before, folder = names(), cluster.data / str(cluster.port(4))
    contains(cluster.script("add", "--dry-run"), "another node gets")
    assert not folder.exists()
    cluster.script("add")
    wait_until("it leads its part", lambda: slots(4) == SLOTS // 4, LIMIT_S)
    contains(cluster.script("remove", 4, "--dry-run"), f":{cluster.port(4)} leaves the cluster")
    assert (cluster.ask(1, "CLUSTER", "ARRANGE"), names()) == ([], before | {name(4)})
    cluster.script("remove", 4)
    assert (names(), folder.exists()) == (before, False)


def test_del_node_has_a_node_leave_and_a_dry_run_leaves_its_files():
    cluster.script("add")
    await_arranged((*NODES, 4))
    gone, folder = name(4), cluster.data / str(cluster.port(4))
    cluster.ask(4, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *(end for ends in ranges(4) for end in ends), "NODE", name(1))
    wait_until("all know that it has no slots", lambda: not any(cluster.owned_slots(n, cluster.port(4)) for n in (*NODES, 4)), LIMIT_S)
    tool("del-node", gone)
    wait_until("it has left", lambda: gone not in names(), LIMIT_S)
    await_arranged()
    cluster.script("remove", 4, "--dry-run")
    assert folder.exists(), "a dry run has removed the node's data"
    cluster.script("remove", 4)


def test_the_script_replaces_a_dead_node():
    lost = name(3)
    contains(cluster.script("replace", 3, "--dry-run"), "an empty node")
    assert name(3) == lost
    cluster.kill(3)
    cluster.script("replace", 3)
    wait_until("another node is in its place", lambda: names() == set(map(name, NODES)) - {lost} and len(names()) == 3, LIMIT_S)


def test_rebalance_by_atomic_migrations():
    rebalance((3, 2, 1), "--cluster-use-atomic-slot-migration")


if not cli("--version").startswith("valkey-cli"):  # redis-cli knows none
    del test_rebalance_by_atomic_migrations
