"""usage: operating.py    (CLI=valkey-cli: that instead of redis-cli)
What docs/operate.md and its reference do to a cluster, on one of its own: by redis-cli, by CLUSTER commands and by scripts/cluster. Each test
begins where the one before has ended, and after each all keys must be there. One line a test (TAP), exits 1 if one failed."""

import functools
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE.parent / "programs"), str(HERE.parents[2] / "scripts/lib")]

import tap  # noqa: E402
from clusters import SLOTS, ScriptedCluster  # noqa: E402
from waiting import wait_until  # noqa: E402
from tap import equal  # noqa: E402

CLI = os.environ.get("CLI", "redis-cli")
SLOTCAST = os.environ.get("SLOTCAST_BINARY", Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[2] / "target")) / "quick/slotcast")
KEYS = [f"key:{n}" for n in range(500)]
NODES = (1, 2, 3)
LIMIT_S = 60
cluster = ScriptedCluster()


def test(body):
    @functools.wraps(body)
    def and_all_keys_are_there():
        body()
        await_arranged()
        equal(each_key("get {key}"), KEYS)
    return tap.test(and_all_keys_are_there)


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
    equal(cluster.ask(1, "CLUSTER", "ARRANGE", *wish), "OK")
    wait_until(f"shards have {has} copies", lambda: copies() == has, LIMIT_S)
    await_arranged()
    equal(each_key("get {key}"), KEYS)


def rebalance(weights, *flags):
    named = [f"{name(node)}={weight}" for node, weight in zip(NODES, weights)]
    said = tool("rebalance", "--cluster-weight", *named, "--cluster-threshold", "0.01", *flags)
    await_arranged()
    for node, weight in zip(NODES, weights):
        assert abs(slots(node) - SLOTS * weight / sum(weights)) < 3, f"node {node} has {slots(node)} slots by {weights}: {said[-400:]}"


@test
def rebalance_by_weights_and_back():
    rebalance((501, 500, 499))  # Nearly alike, as slots go one by one.
    rebalance((1, 1, 1))


@test
def fix_finds_nothing_left_of_a_reshard_that_was_broken_off():
    slot, before = ranges(1)[0][0], slots(2)
    equal(cluster.ask(2, "CLUSTER", "SETSLOT", slot, "IMPORTING", name(1)), "OK")
    equal(cluster.ask(1, "CLUSTER", "SETSLOT", slot, "MIGRATING", name(2)), "OK")
    wait_until("the slot moves by itself", lambda: slots(2) == before + 1, LIMIT_S)
    await_arranged()
    said = tool("fix", "--cluster-yes")
    contains(said, "All 16384 slots covered")
    assert "Fixing" not in said and "[WARNING]" not in said, said


@test
def set_timeout_holds_at_once_and_says_that_no_file_is_written():
    before = cluster.ask(1, "CONFIG", "GET", "cluster-node-timeout")[1]
    contains(tool("set-timeout", 7000), "edit it there")
    equal([cluster.ask(node, "CONFIG", "GET", "cluster-node-timeout")[1] for node in NODES], ["7000"] * 3)
    tool("set-timeout", before)  # Health would name the difference to the nodes that later tests add.


@test
def a_backup_brings_all_keys_back_after_flushall():
    folder = cluster.data / "backup"
    folder.mkdir()
    equal(cluster.ask(1, "SET", "{b}expiring", "x" * 1_000_000, "EX", 1000), "OK")
    equal(cluster.ask(1, "SADD", "{b}set", *range(5000)), 5000)
    contains(tool("backup", folder), "[OK] Backup created")
    equal([cluster.ask(node, "FLUSHALL") for node in NODES], ["OK"] * 3)
    for file in folder.glob("*.rdb"):
        subprocess.run(["redis-check-rdb", file], check=True, capture_output=True)
        subprocess.run([SLOTCAST, "--load", file, "--to", f"127.0.0.1:{cluster.port(1)}"], check=True, capture_output=True)
    equal((cluster.ask(1, "SCARD", "{b}set"), cluster.ask(1, "TTL", "{b}expiring") > 0), (5000, True))
    equal(cluster.ask(1, "DEL", "{b}set", "{b}expiring"), 2)


@test
def a_migration_is_cancelled_and_asked_for_again():
    def state():
        newest = cluster.ask(1, "CLUSTER", "GETSLOTMIGRATIONS")[0]
        return newest[newest.index("state") + 1]

    before, slot = slots(1), cluster.ask(1, "CLUSTER", "KEYSLOT", "{b}long")
    # The other node has no room for this, so it cannot be over before it is cancelled.
    equal(cluster.ask(1, "SET", "{b}long", "x" * 1_000_000), "OK")
    equal(cluster.ask(2, "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1000), "OK")
    try:
        equal(cluster.ask(1, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", name(2)), "OK")
        wait_until("it has begun", lambda: state() == "snapshotting", LIMIT_S)
        equal(cluster.ask(1, "CLUSTER", "CANCELSLOTMIGRATIONS"), "OK")
        wait_until("it is cancelled", lambda: state() == "cancelled" and not cluster.ask(1, "CLUSTER", "ARRANGE"), LIMIT_S)
    finally:
        cluster.ask(2, "CONFIG", "SET", "maxmemory", 0)
    equal(slots(1), before)
    # Leaders keep to the other nodes' limits too, and hear of a change a moment later.
    for node in NODES:
        wait_until(f"node {node} has room again", lambda: has_room(node), LIMIT_S)
    equal(cluster.ask(1, "APPEND", "{b}long", "x"), 1_000_001)
    contains(cli("-p", cluster.port(1), "cluster", "cancelslotmigrations"), "No migrations ongoing")
    cluster.move_slots(1, 2, slot, slot)
    equal(cluster.ask(2, "STRLEN", "{b}long"), 1_000_001)


@test
def shards_split_and_merge():
    assert cluster.ask(1, "CLUSTER", "ARRANGE", "SHARDS", 5, "DRYRUN"), "no steps are shown"
    equal((cluster.ask(1, "CLUSTER", "ARRANGE"), copies()), ([], [3] * 3))
    arrange("SHARDS", 5, has=[3] * 5)
    arrange("SHARDS", 0, has=[3] * 3)


@test
def shards_get_fewer_copies_and_more():
    arrange("COPIES", 1, has=[1] * 3)
    arrange("COPIES", 3, has=[3] * 3)


@test
def the_script_adds_a_node_and_removes_it():
    before, folder = names(), cluster.data / str(cluster.port(4))
    contains(cluster.script("add", "--dry-run"), "another node gets")
    assert not folder.exists()
    cluster.script("add")
    wait_until("it leads its part", lambda: slots(4) == SLOTS // 4, LIMIT_S)
    contains(cluster.script("remove", 4, "--dry-run"), f":{cluster.port(4)} leaves the cluster")
    equal((cluster.ask(1, "CLUSTER", "ARRANGE"), names()), ([], before | {name(4)}))
    cluster.script("remove", 4)
    equal((names(), folder.exists()), (before, False))


@test
def del_node_has_a_node_leave_and_a_dry_run_leaves_its_files():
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


@test
def the_script_replaces_a_dead_node():
    lost = name(3)
    contains(cluster.script("replace", 3, "--dry-run"), "an empty node")
    equal(name(3), lost)
    cluster.kill(3)
    cluster.script("replace", 3)
    wait_until("another node is in its place", lambda: names() == set(map(name, NODES)) - {lost} and len(names()) == 3, LIMIT_S)


def rebalance_by_atomic_migrations():
    rebalance((3, 2, 1), "--cluster-use-atomic-slot-migration")


if cli("--version").startswith("valkey-cli"):  # redis-cli knows none
    test(rebalance_by_atomic_migrations)

with cluster:
    cluster.wait_all_home()
    await_arranged()
    equal(each_key("set {key} {key}"), ["OK"] * len(KEYS))
    sys.exit(tap.run())
