"""What only Valkey or only Redis 8 takes, beside that server: Lua's `server`, ZSCAN NOSCORES, options behind FIELDS, and `primary`."""

import itertools
import tempfile
from collections.abc import Callable
from typing import Any

import pytest

from details import pairs
from harness import Redis, SentinelServer, Server, Side, Slotcast, SlotcastCluster, follow, new_port, slotcast, wait
from remedies import cluster_of_one
from resp import Connection, ReplyError

FUTURE_S = 4_102_444_800
FUTURE_MS = FUTURE_S * 1000
LIBRARIES = [
    """#!lua name=counting
    local name = server.SERVER_NAME
    server.register_function('bump', function(keys) return {name, server.call('incr', keys[1])} end)""",
    """#!lua name=mixed
    redis.register_function{function_name='peek', callback=function(keys) return server.call('get', keys[1]) end, flags={'no-writes'}}""",
]
SCRIPTS = [
    "return {server == redis, server.SERVER_NAME, redis.SERVER_NAME, server.LOG_WARNING, server.REPL_ALL}",
    "return {server.VALKEY_VERSION:match('^%d+%.%d+%.'), math.floor(server.VALKEY_VERSION_NUM / 256)}",
    "local names = {} for name in pairs(server) do names[#names + 1] = name end table.sort(names) return names",
    "return {server.call('incr', KEYS[1]), server.pcall('lpop', KEYS[1]).err, server.sha1hex(''), server.status_reply('fine')}",
    "return server.error_reply('MINE no')",
    "return {(pcall(function() server.call = 1 end)), (pcall(function() server = 1 end)), (pcall(rawset, server, 'SERVER_NAME', 1))}",
]


def answer(side: Side | Connection, *words: object) -> Any:
    try:
        return side.call(*words)
    except ReplyError as error:
        return f"-{error}"


def test_scripts_and_functions_know_server() -> None:
    valkey = Redis("valkey")
    node = Slotcast()
    scripts = [["EVAL", script, 1, "n"] for script in SCRIPTS]
    functions = [*(["FUNCTION", "LOAD", text] for text in LIBRARIES), ["FCALL", "bump", 1, "n"], ["FCALL_RO", "peek", 1, "n"]]
    for words in scripts + functions + scripts:
        assert answer(node, *words) == answer(valkey, *words), (words, answer(node, *words))


def test_zscan_without_scores() -> None:
    valkey = Redis("valkey")
    node = Slotcast()
    for side in (valkey, node):
        side.call("ZADD", "small", 1, "a", 2.5, "noscores", 3, "ab")
        side.pipeline(["ZADD", "large", n, f"m{n}"] for n in range(500))
    for options in ("NOSCORES", "noscores MATCH a*", "COUNT 9 NOSCORES NOSCORES", "MATCH noscores", "NOSCORES 1", "NOSCORES NOVALUES"):
        words = ["ZSCAN", "small", 0, *options.split()]
        assert answer(node, *words) == answer(valkey, *words), words

    def walk(side: Server) -> set[str]:
        cursor, members = side.call("ZSCAN", "large", 0, "NOSCORES")
        while cursor != "0":
            cursor, page = side.call("ZSCAN", "large", cursor, "NOSCORES")
            members += page
        return set(members)

    assert walk(node) == walk(valkey)


def requests_with_trailing_options() -> list[str]:
    """On the hash `h`. Fields and values are named like options."""
    expiries = ["EX 50000", "px 50000000", f"EXAT {FUTURE_S}", f"PXAT {FUTURE_MS}", "PXAT 1"]
    requests = [f"HGETEX h FIELDS 3 nx ex fields {expiry}" for expiry in [*expiries, "PERSIST"]]
    times = ["HEXPIRE h 50000", "HPEXPIRE h 50000000", f"HEXPIREAT h {FUTURE_S}", f"HPEXPIREAT h {FUTURE_MS}", "HEXPIRE h 0"]
    requests += [f"{time} FIELDS 3 ex fields nx {condition}" for time in times for condition in ("NX", "xx", "GT", "LT")]
    for groups in itertools.product(["FIELDS 2 nx pxat ex 7", "FIELDS 1 fields fnx"], ["FNX", "FXX"], [*expiries, "KEEPTTL"]):
        requests += [f"HSETEX h {' '.join(order)}" for order in itertools.permutations(groups)]
    return requests


def effect(side: Side | Connection, key: str, request: str) -> list[Any]:
    """The reply, without the text of an error, and the hash afterwards."""
    side.call("DEL", key)
    side.call("HSET", key, "nx", 1, "ex", 2)
    side.call("HEXPIREAT", key, FUTURE_S - 1, "FIELDS", 1, "ex")
    name, _, *rest = request.split()
    reply = answer(side, name, key, *rest)
    return [reply.split()[0] if isinstance(reply, str) else reply, hash_state(side, key)]


def hash_state(side: Side | Connection, key: str) -> list[Any]:
    """A relative deadline is rounded, as it depends on when the request ran."""
    names = ["FIELDS", 3, "nx", "ex", "fields"]
    times = zip(side.call("HPEXPIRETIME", key, *names), side.call("HTTL", key, *names))
    return [pairs(side.call("HGETALL", key)), [round(left, -4) if 0 < left < 100_000 else at for at, left in times]]


def test_options_behind_fields() -> None:
    malformed = [
        *(f"HEXPIRE h 9 {rest}" for rest in ("FIELDS 1 ex other", "NX FIELDS 1 ex XX", "FIELDS 0 NX", "FIELDS 1 ex GT FIELDS 1 nx")),
        *(f"HSETEX h {rest}" for rest in ("FIELDS 1 a 1 EX", "EX FIELDS 1 a 1 9", "FNX FIELDS 1 a 1 FXX", "EX 9 FIELDS 1 a 1 KEEPTTL")),
        *(f"HGETEX h FIELDS {rest}" for rest in ("1 ex EX x", "1 ex EX -1", "1 ex KEEPTTL", "-1 PERSIST", f"{2**63 - 1} ex PERSIST")),
        "HPERSIST h FIELDS 1 ex NX",
    ]
    with Redis("redis8").connect() as redis, Slotcast().connect() as node:
        for request in requests_with_trailing_options() + malformed:
            expected = effect(redis, "h", request)
            assert (expected[0] == "-ERR") == (request in malformed), request
            assert effect(node, "h", request) == expected, (request, expected)


def test_command_docs_name_valkeys_options() -> None:
    def tokens(flat: list[Any]) -> set[str]:
        described = pairs(flat)
        return {described.get("token", "")}.union(*map(tokens, described.get("arguments", [])))

    valkey = Redis("valkey")
    node = Slotcast()
    for command in ("client|kill", "client|list", "hsetex", "zscan"):
        missing = tokens(valkey.call("COMMAND", "DOCS", command)[1]) - tokens(node.call("COMMAND", "DOCS", command)[1])
        assert not missing, (command, missing)


def test_sentinels_know_the_word_primary() -> None:
    master = Redis("valkey")
    ours = new_port()
    cluster_of_one("--cluster-copies", 1, "--standalone-port", new_port(), "--sentinel-port", ours)

    def master_address(port: int) -> Any:
        with Connection(port) as sentinel:
            return sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")

    wait("the node names a master", lambda: master_address(ours))
    for port in (SentinelServer(master, "mymaster").port, ours):
        with Connection(port) as sentinel:
            address = master_address(port)
            assert sentinel.call("SENTINEL", "GET-PRIMARY-ADDR-BY-NAME", "mymaster") == address
            described = [sentinel.call("SENTINEL", "PRIMARY", "mymaster"), *sentinel.call("SENTINEL", "PRIMARIES")]
            assert [[pairs(one)["ip"], pairs(one)["port"]] for one in described] == [address] * 2


def move(source: Redis, target: Side, write: Callable[[str], None]) -> None:
    write("copied")
    tool = follow(source, target)
    tool.wait_for("following:")
    write("followed")
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    follow(source, target, "--finish").ends(0)
    tool.ends(0)
    source.call("CONFIG", "SET", "min-replicas-to-write", 0)


def survives(cluster: SlotcastCluster, check: Callable[[Side], None]) -> None:
    """Checks the cluster after a failover, a node with its backup, and that node after a crash."""
    cluster.masters()[0].kill()
    cluster.wait_serving()
    check(cluster)
    folder = f"{tempfile.gettempdir()}/backup"
    slotcast("backup", cluster.url, folder).ends(0)
    restored = Slotcast(journal=True)
    slotcast("restore", folder, restored.url).ends(0)
    check(restored)
    restored.restart()
    wait("it has loaded its log", lambda: restored.call("DBSIZE"))
    check(restored)


def test_libraries_survive_an_import_a_failover_and_a_backup() -> None:
    source = Redis("valkey")
    target = SlotcastCluster(shards=1)

    def library(name: str) -> str:
        return LIBRARIES[0].replace("counting", name).replace("bump", name)

    def check(side: Side) -> None:
        for name in ("copied", "followed", "sent"):
            assert side.call("FCALL", name, 1, "n") == source.call("FCALL", name, 1, "n")

    move(source, target, lambda name: source.call("FUNCTION", "LOAD", library(name)))
    source.call("FUNCTION", "LOAD", library("sent"))
    with Connection(target.standalone_ports[0]) as plain:
        plain.call("FUNCTION", "LOAD", library("sent"))
    survives(target, check)


def test_fields_survive_an_import_a_failover_and_a_backup() -> None:
    fields_survive(["HGETEX h FIELDS 1 ex PERSIST", f"HPEXPIREAT h {FUTURE_MS} FIELDS 2 nx ex NX", "HSETEX h FIELDS 1 nx 7 FXX EX 50000"])


@pytest.mark.long
def test_fields_survive_with_further_options() -> None:
    fields_survive(requests_with_trailing_options()[::5])


def fields_survive(requests: list[str]) -> None:
    source = Redis("redis8")
    target = SlotcastCluster(shards=1)

    def write(prefix: str, side: Side = source) -> None:
        for request in requests:
            effect(side, f"{prefix}: {request}", request)

    def check(side: Side) -> None:
        for key in (f"{prefix}: {request}" for prefix in ("copied", "followed", "sent") for request in requests):
            assert hash_state(side, key) == hash_state(source, key), key

    move(source, target, write)
    write("sent")
    write("sent", target)
    survives(target, check)
