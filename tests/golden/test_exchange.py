"""Lets a slotcast and a Redis exchange values of every type and size: what one dumps the other restores, and back. Then each
starts with the file that the other has saved."""

import random
import re

import pytest

from player import differential
from waiting import wait_until

SIZES = [1, 3, 130, 600, 3000]
CHUNK = 500  # elements of a request
ASKED = {"set": ["SMEMBERS", "{}"], "hash": ["HGETALL", "{}"], "zset": ["ZRANGE", "{}", "0", "-1", "WITHSCORES"]}
STREAM = ("last-generated-id", "max-deleted-entry-id", "entries-added", "length")


def texts(count, draw):
    """Distinct texts: numbers of every width, short and long ones, some that can be packed."""
    for n in range(count):
        number = draw.getrandbits(draw.randrange(1, 64)) * draw.choice([1, -1])
        yield draw.choice([str(number), f"member {n}", f"{n}:{'x' * draw.randrange(200)}", f"{n} é\t\0"]) if n % 7 else f"{n}"


def requests():
    """Values of every type and size, as requests that make them."""
    draw = random.Random(1)
    for size in SIZES:
        words = list(dict.fromkeys(texts(size, draw)))
        yield ["SET", f"string{size}", "".join(words)]
        yield ["SET", f"number{size}", words[0]]
        scores = [draw.choice([str(n), f"{n / 7}", "-inf", "1e300"]) for n in range(size)]
        entries = {"RPUSH list": words, "SADD set": words, "SADD numbers": [str(n * n * n) for n in range(size)],
                   "HSET hash": [word for n, name in enumerate(words) for word in (name, words[-n])],
                   "ZADD zset": [word for pair in zip(scores, words) for word in pair]}
        for command, entry in entries.items():
            for at in range(0, len(entry), CHUNK):
                yield [*f"{command}{size}".split(" "), *entry[at : at + CHUNK]]
        for n, word in enumerate(words):
            yield ["XADD", f"stream{size}", f"{n // 3 + 1}-{n}", "n", word, "other" if n % 5 == 4 else "field", "1"]
        yield ["XDEL", f"stream{size}", "1-1", "1-2", "20-58"]
        yield ["XGROUP", "CREATE", f"stream{size}", "g", "0"]
        yield ["XGROUP", "CREATE", f"stream{size}", "h", "$"]
        yield ["XREADGROUP", "GROUP", "g", "one", "COUNT", "200", "STREAMS", f"stream{size}", ">"]
        yield ["XREADGROUP", "GROUP", "g", "two", "COUNT", "20", "STREAMS", f"stream{size}", ">"]
    yield ["SET", "long", "0123456789" * 1_000_000]
    yield ["RPUSH", "longlist", "short", "x" * 100_000, "short"]


def content(server, key):
    """All of a value, without what is each server's own (the order of hashes and sets)."""
    kind = server.ask(["TYPE", key])
    if kind == "string":
        return server.ask(["GET", key])
    if kind == "list":
        return server.ask(["LRANGE", key, "0", "-1"])
    if kind in ASKED:
        elements = re.sub(r"(?m)^ *\d+\) ", "", server.ask([word.format(key) for word in ASKED[kind]])).split("\n")
        if kind == "zset":  # how a score is written depends on the version
            return [(member, float(score.strip('"'))) for member, score in zip(elements[::2], elements[1::2])]
        return sorted(elements) if kind == "set" else sorted(zip(elements[::2], elements[1::2]))
    facts = re.findall(r'"([a-z-]+)"\n *\d+\) (.*)', server.ask(["XINFO", "STREAM", key]))
    groups = re.findall(r'"([a-z-]+)"\n *\d+\) (.*)', server.ask(["XINFO", "GROUPS", key]))
    pending = [server.ask(["XPENDING", key, group]) for group in ("g", "h")]
    return [fact for fact in facts if fact[0] in STREAM], groups, pending, server.ask(["XRANGE", key, "-", "+"])


def carry(giver, taker, key, name):
    """Brings a value to another server; its reply."""
    payload = next(differential.words(giver.ask(["DUMP", key])))
    return taker.ask(["RESTORE", name, "0", payload])


def fill(server):
    """Makes all values; their keys."""
    keys = []
    for words in requests():
        reply = server.ask(words)
        assert not reply.startswith("(error)"), words[:3]
        key = words[2 if words[0] == "XGROUP" else 1]
        if words[0] != "XREADGROUP" and key not in keys:
            keys.append(key)
    return keys


@pytest.fixture(params=["to slotcast", "from slotcast"])
def commands(request, server_binary, options):
    """Those that start the source and the target."""
    pair = [[options.other, *differential.REDIS[1:]], [server_binary, *differential.MEMORY_ONLY]]
    return pair if request.param == "to slotcast" else pair[::-1]


def test_a_saved_file_is_loaded(commands, tmp_path):
    source, target = commands
    with differential.started([*source, "--dir", tmp_path]) as port:
        server = differential.Server(port)
        keys = fill(server)
        server.ask(["PEXPIREAT", keys[0], "99999999999999"])
        contents = {key: content(server, key) for key in keys}
        assert server.ask(["SAVE"]) == "OK"
    with differential.started([*target, "--dir", tmp_path]) as port:
        server = differential.Server(port)
        wait_until("the file is loaded", lambda: server.ask(["PING"]) == "PONG")
        assert not [key for key in keys if content(server, key) != contents[key]]
        assert server.ask(["PEXPIRETIME", keys[0]]) == "(integer) 99999999999999"


def test_dumps_go_there_and_back(commands):
    with differential.started(commands[0]) as source_port, differential.started(commands[1]) as target_port:
        source = differential.Server(source_port)
        target = differential.Server(target_port)
        for key in fill(source):
            assert carry(source, target, key, key) == "OK"
            assert carry(target, source, key, f"back:{key}") == "OK"
            contents = [content(source, key), content(target, key), content(source, f"back:{key}")]
            # Not an assert, for which pytest would compute the difference of megabytes.
            if contents.count(contents[0]) != len(contents):
                pytest.fail("\n".join([key, *(str(text)[:300] for text in contents)]))
