"""usage: pytest commands.py    (CLUSTER_NODE=host:port)
What an application does with redis-py on a cluster."""

import os
import time

import pytest
import redis
from redis.cluster import RedisCluster

from waiting import wait_until

HOST, PORT = os.environ["CLUSTER_NODE"].split(":")
FOLDER = os.environ.get("CLUSTER_TLS")
SECURITY = {} if not FOLDER else {
    "ssl": True, "ssl_ca_certs": f"{FOLDER}/ca.crt", "ssl_certfile": f"{FOLDER}/node.crt", "ssl_keyfile": f"{FOLDER}/node.key"}


def connect(**options):
    return RedisCluster(host=HOST, port=int(PORT), decode_responses=True, **SECURITY, **options)


@pytest.fixture(scope="module")
def c():
    client = connect()
    client.flushall(target_nodes=RedisCluster.PRIMARIES)
    return client


def test_finds_three_masters_from_one_address(c):
    assert len(c.get_primaries()) == 3


def test_strings(c):
    assert c.set("s", "one") is True
    assert c.get("s") == "one"
    assert c.get("s:missing") is None
    assert c.append("s", "+two") == 7
    assert c.strlen("s") == 7
    assert c.getrange("s", 0, 2) == "one"
    assert c.setrange("s", 4, "TWO") == 7
    assert c.getset("s", "new") == "one+TWO"
    assert c.getdel("s") == "new"
    assert c.exists("s") == 0
    assert c.setnx("nx", "1") is True
    assert c.setnx("nx", "2") is False


def test_set_with_its_options(c):
    assert c.set("opt", "a", nx=True) is True
    assert c.set("opt", "b", nx=True) is None
    assert c.set("opt", "b", xx=True, get=True) == "a"
    assert c.set("opt", "c", ex=100) is True
    assert c.set("opt", "d", keepttl=True) is True
    assert 90 < c.ttl("opt") <= 100
    assert c.set("opt", "e", px=50_000) is True
    assert 40_000 < c.pttl("opt") <= 50_000
    assert c.set("opt", "f", exat=int(time.time()) + 30) is True
    assert 20 < c.ttl("opt") <= 30


def test_counters(c):
    assert [c.incr("n"), c.incrby("n", 41), c.decr("n"), c.decrby("n", 40)] == [1, 42, 41, 1]
    assert c.incrbyfloat("n", 0.5) == 1.5
    pytest.raises(redis.ResponseError, c.incr, "n").match("not an integer")


def test_several_keys_of_one_slot(c):
    assert c.mset({"{m}a": "1", "{m}b": "2"}) is True
    assert c.mget("{m}a", "{m}none", "{m}b") == ["1", None, "2"]
    assert c.msetnx({"{m}c": "3", "{m}a": "x"}) is False
    assert c.exists("{m}a", "{m}b", "{m}c") == 2
    assert c.delete("{m}a", "{m}c") == 1


def test_keys_of_all_slots_split_by_the_client(c):
    wanted = {f"split:{i}": str(i) for i in range(300)}
    c.mset_nonatomic(wanted)
    assert c.mget_nonatomic(list(wanted)) == list(wanted.values())
    assert c.exists(*wanted) == 300
    assert c.touch(*wanted) == 300
    assert c.delete(*wanted) == 300


def test_keys_of_different_slots_are_refused(c):
    pytest.raises(redis.RedisClusterException, c.mget, "x1", "x2")
    node = direct(c.get_node_from_key("x1"))
    assert "CROSSSLOT" in refused_text(node, "MGET", "x1", "x2")


def direct(node):
    """A connection to one node that follows no redirect."""
    return redis.Redis(host=node.host, port=node.port, decode_responses=True, **SECURITY)


def refused_text(node, *words):
    """The error as the server sent it (redis-py strips the code off some classes)."""
    try:
        return f"no error but {node.execute_command(*words)!r}"
    except redis.exceptions.ClusterCrossSlotError:
        return "CROSSSLOT"
    except redis.ResponseError as error:
        return f"{type(error).__name__} {error}"


def test_binary_and_large_values():
    c = RedisCluster(host=HOST, port=int(PORT), **SECURITY)
    every_byte = bytes(range(256))
    c.set(b"bin\r\n\0", every_byte)
    assert c.get(b"bin\r\n\0") == every_byte
    large = b"slotcast" * (1 << 19)
    c.set("large", large)
    assert c.get("large") == large
    c.close()


def test_hashes(c):
    assert c.hset("h", mapping={"a": "1", "b": "2"}) == 2
    assert c.hset("h", "b", "3") == 0
    assert c.hgetall("h") == {"a": "1", "b": "3"}
    assert c.hgetall("h:none") == {}
    assert c.hmget("h", "a", "none") == ["1", None]
    assert [c.hget("h", "a"), c.hexists("h", "a"), c.hlen("h")] == ["1", True, 2]
    assert c.hincrby("h", "a", 9) == 10
    assert sorted(c.hkeys("h")) + sorted(c.hvals("h")) == ["a", "b", "10", "3"]
    assert dict(c.hscan_iter("h")) == {"a": "10", "b": "3"}
    many = {f"f{i}": str(i) for i in range(1000)}
    c.hset("h:many", mapping=many)
    assert dict(c.hscan_iter("h:many", count=50)) == many
    assert c.hdel("h", "a", "b") == 2
    assert c.type("h") == "none"


def test_types_are_kept_apart(c):
    c.hset("t:hash", "f", "v")
    assert c.type("t:hash") == "hash"
    pytest.raises(redis.ResponseError, c.get, "t:hash").match("WRONGTYPE")


def test_deadlines(c):
    c.set("ttl", "v")
    assert [c.ttl("ttl"), c.ttl("ttl:none")] == [-1, -2]
    assert [c.expire("ttl", 100), c.expire("ttl", 200, nx=True), c.expire("ttl", 50, gt=True)] == [True, False, False]
    assert [c.expire("ttl", 50, lt=True), c.pexpire("ttl", 60_000, xx=True)] == [True, True]
    assert 55 < c.ttl("ttl") <= 60
    assert c.persist("ttl") is True
    assert c.getex("ttl", ex=10) == "v"
    assert 0 < c.ttl("ttl") <= 10
    c.set("brief", "v", px=60)
    wait_until("the key has expired", lambda: c.get("brief") is None, 5, pause=0.02, tolerated=())


def test_rename_and_copy_within_a_slot(c):
    c.set("{r}a", "v", ex=100)
    assert c.rename("{r}a", "{r}b") is True
    assert c.copy("{r}b", "{r}c") is True
    assert c.renamenx("{r}b", "{r}c") is False
    pytest.raises(redis.ResponseError, c.rename, "{r}none", "{r}x").match("no such key")


def test_pipeline_within_one_slot(c):
    with c.pipeline() as pipe:
        for i in range(200):
            pipe.set(f"{{p}}{i}", i).get(f"{{p}}{i}")
        assert pipe.execute() == [reply for i in range(200) for reply in (True, str(i))]


def test_pipeline_over_all_slots(c):
    with c.pipeline() as pipe:
        for i in range(500):
            pipe.set(f"mixed:{i}", i)
        for i in range(500):
            pipe.get(f"mixed:{i}")
        assert pipe.execute() == [True] * 500 + [str(i) for i in range(500)]


def test_transaction(c):
    with c.pipeline(transaction=True) as pipe:
        pipe.set("{tx}a", 1).incr("{tx}a").hset("{tx}h", "f", "v").get("{tx}a")
        assert pipe.execute() == ["OK", 2, 1, "2"]


def test_watch_notices_another_clients_write(c):
    other = connect()
    c.set("{w}k", "1")
    with c.pipeline(transaction=True) as pipe:
        pipe.watch("{w}k")
        other.set("{w}k", "2")
        pipe.multi()
        pipe.set("{w}k", "mine")
        pytest.raises(redis.WatchError, pipe.execute)
    assert c.get("{w}k") == "2"
    with c.pipeline(transaction=True) as pipe:
        pipe.watch("{w}k")
        pipe.multi()
        pipe.set("{w}k", "mine")
        assert pipe.execute() == ["OK"]
    other.close()


def test_scan_over_all_masters_sees_every_key_once(c):
    c.flushall(target_nodes=RedisCluster.PRIMARIES)
    wanted = {f"scan:{i}" for i in range(1000)}
    c.mset_nonatomic({key: "v" for key in wanted})
    found = list(c.scan_iter(match="scan:*", count=100))
    assert (len(found), set(found) == wanted) == (1000, True)
    assert c.dbsize(target_nodes=RedisCluster.PRIMARIES) == 1000
    assert len(c.keys("scan:99*", target_nodes=RedisCluster.PRIMARIES)) == 11
    assert c.randomkey(target_nodes=RedisCluster.RANDOM).startswith("scan:")
    c.flushall(target_nodes=RedisCluster.PRIMARIES)
    assert c.dbsize(target_nodes=RedisCluster.PRIMARIES) == 0


def test_info_and_cluster_commands_parse(c):
    for info in c.info(target_nodes=RedisCluster.PRIMARIES).values():
        assert (info["role"], info["redis_mode"], info["cluster_enabled"], info["loading"]) == ("master", "cluster", 1, 0)
        assert info["process_id"] > 0 and info["redis_version"]
    nodes = c.cluster_nodes()
    assert sum(int(e) - int(s) + 1 for n in nodes.values() for s, e in n["slots"]) == 16384
    assert c.cluster_info(target_nodes=RedisCluster.RANDOM)["cluster_state"] == "ok"
    assert c.cluster_keyslot("foo") == 12182
    assert len(c.cluster_myid(c.get_random_node())) == 40
    ranges = c.cluster_shards(target_nodes=RedisCluster.RANDOM)
    assert len(ranges) == 3
    c.set("foo", "v")
    assert (c.cluster_countkeysinslot(12182), c.cluster_get_keys_in_slot(12182, 5)) == (1, ["foo"])


def test_client_names_and_config(c):
    node = direct(c.get_random_node())
    assert node.client_setname("a-test") is True
    assert node.client_getname() == "a-test"
    mine = [row for row in node.client_list() if row["id"] == str(node.client_id())]
    assert [row["name"] for row in mine] == ["a-test"]
    assert (node.echo("hi"), node.ping()) == ("hi", True)
    assert list(node.config_get("maxmemory")) == ["maxmemory"]
    assert node.command_getkeys("MSET", "a", "1", "b", "2") == ["a", "b"]
    assert node.command_count() > 80
    assert node.command()["get"]["name"] == "get"
    node.close()


def test_both_protocols():
    for protocol in (2, 3):
        c = connect(protocol=protocol)
        c.hset("proto", mapping={"f": "v"})
        assert (c.hgetall("proto"), c.incr("{proto}n") > 0) == ({"f": "v"}, True)
        c.close()


def test_a_wrong_node_says_moved(c):
    owner = c.get_node_from_key("moved")
    wrong = next(n for n in c.get_primaries() if n.name != owner.name)
    text = refused_text(direct(wrong), "GET", "moved")
    assert "MovedError" in text and f":{owner.port}" in text, text


def test_a_client_with_a_wrong_slot_table_is_led_right(c):
    c.set("lost", "found")
    misled = connect()
    cache = misled.nodes_manager.slots_cache
    misled.nodes_manager.slots_cache = {slot: cache[(slot + 6000) % 16384] for slot in cache}
    assert misled.get("lost") == "found"
    misled.close()


def next_message(read):
    """The next message that is no confirmation."""
    deadline = time.monotonic() + 10
    while time.monotonic() < deadline:
        message = read(timeout=0.2)
        if message and "subscribe" not in message["type"]:
            return message["type"], message["pattern"], message["channel"], message["data"]
    raise AssertionError("no message within 10 s")


def test_subscriptions_in_both_protocols(c):
    for protocol in (2, 3):
        client = connect(protocol=protocol)
        pubsub = client.pubsub()
        pubsub.subscribe("news")
        pubsub.psubscribe("ne?s", "other*")
        for _ in range(3):  # the confirmations
            assert pubsub.get_message(timeout=5), "no confirmation"
        for node in c.get_primaries():  # whichever node is asked
            node.redis_connection.publish("news", f"from {node.port}")
            assert next_message(pubsub.get_message) == ("message", None, "news", f"from {node.port}")
            assert next_message(pubsub.get_message) == ("pmessage", "ne?s", "news", f"from {node.port}")
        pubsub.unsubscribe()
        pubsub.punsubscribe()
        pubsub.close()
        client.close()


def test_shard_channels(c):
    pubsub = c.pubsub()
    names = [f"shard:{i}" for i in range(6)]  # on all three masters
    for name in names:
        pubsub.ssubscribe(name)
    for name in names:
        wait_until(f"{name} has a subscriber", lambda: c.spublish(name, f"to {name}") == 1, 10, pause=0.02, tolerated=())
    heard = {}
    deadline = time.monotonic() + 10
    while len(heard) < len(names) and time.monotonic() < deadline:
        message = pubsub.get_sharded_message(timeout=0.1)
        if message and message["type"] == "smessage":
            heard[message["channel"]] = message["data"]
    assert heard == {name: f"to {name}" for name in names}
    pubsub.sunsubscribe()
    pubsub.close()


def test_keyspace_notifications_at_every_master(c):
    listeners = []
    for node in c.get_primaries():
        node.redis_connection.config_set("notify-keyspace-events", "KEA")
        listeners.append(direct(node).pubsub())
        listeners[-1].psubscribe("__keyevent@0__:*")
        assert listeners[-1].get_message(timeout=5), "no confirmation"
    for i in range(12):
        c.set(f"noted:{i}", "v")
    c.delete("noted:0")
    expected = [("del", "noted:0")] + sorted(("set", f"noted:{i}") for i in range(12))
    heard = []
    deadline = time.monotonic() + 10
    while len(heard) < len(expected) and time.monotonic() < deadline:
        messages = [listener.get_message(timeout=0.05) for listener in listeners]
        heard += [(m["channel"].split(":")[1], m["data"]) for m in messages if m]
    assert sorted(heard) == expected
    for node, listener in zip(c.get_primaries(), listeners):
        listener.close()
        node.redis_connection.config_set("notify-keyspace-events", "")
