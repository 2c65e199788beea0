"""XREADGROUP CLAIM, XNACK and XADD IDMP on running servers: beside Redis 8.8, while blocked, and under the nodes' settings."""

import os
import random
from typing import Any

import pytest

from harness import PATIENCE_S, Redis, Server, Slotcast, SlotcastCluster, caught_up, follow, wait
from resp import Connection, ReplyError, encode, fields
from streams import FUTURE, LONG_MS, assert_works, fill, send, state

# `a|b` is one of the two, `a?` may be missing, a comma joins words, and `id` is one of the stream's first ids.
TEMPLATES = f"""XADD s * a 1; XADD s IDMP p|q 1|2|3|4 MAXLEN,6? * a 1; XADD s NOMKSTREAM? IDMPAUTO p|q * a|b 1|2 b,1?;
    XADD s ACKED|DELREF MAXLEN 4 IDMP q 5|6 * a 1; XCFGSET s IDMP-MAXSIZE,2|IDMP-MAXSIZE,3? IDMP-DURATION,100?;
    XIDMPRECORD s r 1|2 id; XDEL s id; XACK s g id; XACKDEL s g ACKED|DELREF IDS 1 id; XGROUP DELCONSUMER s g A; XGROUP SETID s g id;
    XNACK s g SILENT|FAIL|FATAL FORCE? IDS 2 id id RETRYCOUNT,5?; XNACK s g SILENT|FAIL IDS 3 id id id; XPENDING s g;
    XPENDING s g IDLE {LONG_MS} - + 3 A?; XREADGROUP GROUP g A|B COUNT,2? STREAMS s >|0; XREADGROUP GROUP g A|B CLAIM 0 NOACK? STREAMS s >;
    XREADGROUP GROUP g A|B COUNT,1|COUNT,2? CLAIM {LONG_MS} NOACK? STREAMS s >|>|0; XCLAIM s g A|B 0|{LONG_MS} id id JUSTID?;
    XAUTOCLAIM s g A|B 0|{LONG_MS} id COUNT,2? JUSTID?""".split(";")


def random_request(rng: random.Random) -> list[str]:
    words = []
    for part in rng.choice(TEMPLATES).split():
        if not part.endswith("?") or rng.random() < 0.4:
            words += rng.choice(part.rstrip("?").split("|")).split(",")
    if words[0] in ("XADD", "XNACK", "XCFGSET") and rng.random() < 0.1:
        at = rng.randrange(2, len(words) + 1)
        words[at : at + 1] = rng.choice([[], [""], ["x"], ["-1"], ["IDMP"], ["IDS"]])
    return [f"{FUTURE}-{rng.randint(1, 8)}" if word == "id" else word for word in words]


def timeless_reply(connection: Connection, words: list[str]) -> Any:
    try:
        reply = connection.call(*words)
    except ReplyError as error:
        return str(error)
    if "CLAIM" not in words or words[-1] != ">" or not reply:
        return reply
    entries = [(entry, values, idle > LONG_MS, times) for entry, values, idle, times in reply[0][1]]
    # The order of those with an owner depends on which deliveries fell into one millisecond.
    return entries if str(LONG_MS) in words else sorted(entries)


def compare_sequences(count: int) -> None:
    redis, node = Redis("redis8"), Slotcast()
    theirs, ours = redis.connect(), node.connect()
    for seed in range(count):
        rng = random.Random(seed)
        requests = [["DEL", "s"], ["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"], ["XSETID", "s", str(FUTURE)]]
        requests += [random_request(rng) for _ in range(80)]
        for words in requests:
            expected, found = timeless_reply(theirs, words), timeless_reply(ours, words)
            assert found == expected, f"seed {seed}: {words}: {found}, but Redis: {expected}"
        assert state(node, "s") == state(redis, "s"), f"seed {seed}: {state(node, 's')}, but Redis: {state(redis, 's')}"


def test_random_requests_are_answered_as_by_redis() -> None:
    compare_sequences(50)


@pytest.mark.long
def test_many_random_requests_are_answered_as_by_redis() -> None:
    compare_sequences(1000)


def claim_while_blocked(server: Server, port: int) -> None:
    client = Connection(port, timeout=PATIENCE_S)

    def block(consumer: str, *options: object) -> Connection:
        waiter = Connection(port, timeout=PATIENCE_S)
        before = int(server.info("clients")["blocked_clients"])
        waiter.send(encode("XREADGROUP", "GROUP", "g", consumer, "BLOCK", 0, *options, "STREAMS", key, ">"))
        wait("it is blocked", lambda: int(server.info("clients")["blocked_clients"]) > before)
        return waiter

    def delivery(waiter: Connection, least_idle: int) -> tuple[str, int]:
        [[_, [[entry, _, idle, times]]]] = waiter.read()
        assert idle >= least_idle
        return entry, times

    key = f"s{port}"
    client.call("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
    assert client.call("XREADGROUP", "GROUP", "g", "a", "BLOCK", 10, "CLAIM", 0, "STREAMS", key, ">") is None
    # Those in front must not keep an idle entry from those behind them.
    plain, patient, late, early = block("b"), block("c", "CLAIM", LONG_MS), block("d", "CLAIM", 150), block("e", "CLAIM", 100)
    for words in (["MULTI"], ["XADD", key, 1, "a", 1], ["XREADGROUP", "GROUP", "g", "a", "STREAMS", key, ">"], ["EXEC"]):
        client.call(*words)
    assert sorted([delivery(early, 100), delivery(late, 150)]) == [("1-0", 1), ("1-0", 2)]
    client.call("XNACK", key, "g", "FAIL", "IDS", 1, 1)
    assert delivery(patient, LONG_MS) == ("1-0", 3)
    client.call("XADD", key, 2, "a", 2)
    assert plain.read() == [[key, [["2-0", ["a", "2"]]]]]
    client.call("XDEL", key, 1)
    client.send(encode("XREADGROUP", "GROUP", "g", "a", "BLOCK", 0, "CLAIM", 100, "STREAMS", key, ">"))
    assert delivery(client, 100) == ("2-0", 1)


def test_a_blocked_read_claims_at_a_single_node() -> None:
    node = Slotcast()
    claim_while_blocked(node, node.port)


def test_every_standalone_port_claims_and_applies_its_own_settings() -> None:
    cluster = SlotcastCluster("--enable-debug-command", "yes", shards=1)
    for size, (node, port) in enumerate(zip(cluster.nodes, cluster.standalone_ports), 1):
        claim_while_blocked(node, port)
        client = Connection(port, timeout=PATIENCE_S)
        client.call("PING")
        node.call("CONFIG", "SET", "stream-idmp-maxsize", size)
        client.call("XADD", port, "IDMP", "p", 1, "*", "a", 1)
        assert state(cluster, str(port))["idmp-maxsize"] == size
    wait("the replicas are equal", lambda: len({node.call("DEBUG", "DIGEST") for node in cluster.nodes}) == 1)


def test_a_replay_keeps_the_settings_of_its_time() -> None:
    node = Slotcast("--appendfsync", "always", journal=True)
    send(node, "CONFIG SET stream-idmp-duration 900; XADD plain IDMPAUTO p * a 1; XADD set * a 1; XCFGSET set IDMP-MAXSIZE 5")
    node.pipeline([["MULTI"], ["XADD", "queued", "IDMP", "p", 1, "*", "a", 1], ["EXEC"]])
    node.call("EVAL", "return redis.call('XADD', KEYS[1], 'IDMP', 'p', 1, '*', 'a', 1)", 1, "scripted")
    node.restart()
    send(node, "XADD later IDMPAUTO p * a 1")
    assert [state(node, key)["idmp-duration"] for key in ("plain", "set", "queued", "scripted", "later")] == [900] * 4 + [100]


@pytest.mark.long
def test_they_wait_for_the_last_node_of_an_upgrade() -> None:
    os.environ["SLOTCAST_VERSION"] = "6"
    source, cluster = Redis("redis8"), SlotcastCluster(shards=1)
    del os.environ["SLOTCAST_VERSION"]
    wait("the cluster has format 6", lambda: fields(cluster.call("CLUSTER", "INFO"))["cluster_version"] == "6")
    fill(source, "old")
    tool = follow(source, cluster)
    tool.wait_for("following")
    send(source, "XADD old IDMP p two * a 1; XADD old IDMP p two * a 1; XCFGSET old IDMP-MAXSIZE 5")
    caught_up(source, cluster, tool)
    follow(source, cluster, "--finish").ends(0)
    before = state(cluster, "old")
    assert before["entries"] == state(source, "old")["entries"]
    for node in cluster.nodes:
        for request in ("XADD old IDMP p 1 * a 1", "XNACK old g FAIL IDS 1 1", "XREADGROUP GROUP g c BLOCK 0 CLAIM 1 STREAMS old >"):
            assert "once all nodes know it" in timeless_reply(Connection(cluster.standalone_ports[0], timeout=PATIENCE_S), request.split())
        del node.env["SLOTCAST_VERSION"]
        node.restart()
        cluster.wait_serving()
    wait("all have format 7", lambda: all(int(fields(node.call("CLUSTER", "INFO"))["cluster_version"]) >= 7 for node in cluster.nodes))
    assert state(cluster, "old") == before
    fill(cluster, "new")
    fill(source, "new")
    assert_works(cluster, "new", state(source, "new"))
