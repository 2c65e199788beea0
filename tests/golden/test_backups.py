"""Brings a slotcast's backup into a real Valkey 9 or Redis 8, as its file and by `slotcast restore`, and that server's backup home again."""

import contextlib
import subprocess
import tempfile

from player import differential
from valkey import find_valkey
from waiting import wait_until

# Values of every type with ARGV[1] elements. The stream has pending entries that were trimmed or deleted.
FILL = """
local c, count, padding = redis.call, tonumber(ARGV[1]), string.rep('x', 330)
for n = 1, count do
    local v = n .. padding
    c('rpush', 'list', v) c('sadd', 'set', v) c('zadd', 'sorted', n, v) c('append', 'string', v:sub(1, 310))
    c('hset', 'hash', n, v) c('xadd', 'stream', n, 'f', v)
    if n % 10 == 0 then c('hexpireat', 'hash', 4102444800 + n, 'fields', 1, n) end
end
for group, read in pairs({few = 20, all = count}) do
    c('xgroup', 'create', 'stream', group, 0)
    c('xreadgroup', 'group', group, 'ann', 'count', read, 'streams', 'stream', '>')
end
c('xtrim', 'stream', 'minid', 5) c('xdel', 'stream', 10, count)
return c('pexpireat', 'list', '4102444800000')
"""
DIGEST = "return redis.sha1hex(cjson.encode(redis.call(unpack(ARGV))))"
QUESTIONS = [
    "DBSIZE",
    "LRANGE list 0 -1",
    "PEXPIRETIME list",
    "SCARD set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "GET string",
    "HLEN hash",
    "HMGET hash 1 10 14000",
    "HPEXPIRETIME hash FIELDS 3 1 10 14000",
    "XRANGE stream - +",
    "XPENDING stream few",
    "XPENDING stream all",
]
# Elements by database: values that go in one RESTORE, and values that go in parts.
SIZES = {"0": "30", "3": "14000"}


def replies(port):
    """A digest of each reply, by database and question."""
    server, digests = differential.Server(port), {}
    wait_until("the file is loaded", lambda: server.ask(["PING"]) == "PONG", 60)
    for database in SIZES:
        server.ask(["SELECT", database])
        digests |= {(database, asked): server.ask(["EVAL", DIGEST, "0", *asked.split()]) for asked in QUESTIONS}
    assert not any("(error)" in digest for digest in digests.values()), digests
    return digests


def test_a_backup_goes_to_another_server_and_home_again(server_binary, options):
    program = options.redis8 or options.valkey or find_valkey()
    assert program, "there is no Valkey"
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())

        def start(binary, *flags):
            return stack.enter_context(differential.started([binary, "--save", "", "--dir", folder, *flags]))

        def tool(*words):
            subprocess.run([server_binary, *words, "--no-users"], check=True)

        ours = start(server_binary)
        server = differential.Server(ours)
        for database, count in SIZES.items():
            server.ask(["SELECT", database])
            assert server.ask(["EVAL", FILL, "0", count]) == "(integer) 1"
        expected = replies(ours)
        for dialect in ("redis", "valkey"):
            tool("backup", f"127.0.0.1:{ours}", f"{folder}/{dialect}", "--format", dialect)
        own = f"{folder}/redis" if options.redis8 else f"{folder}/valkey"
        loaded = start(program, "--dir", own, "--dbfilename", "keys-1.rdb")
        # With this limit no large collection can fall back to one RESTORE.
        restored = start(program, "--repl-diskless-sync-delay", "0", "--proto-max-bulk-len", "4600000")
        tool("restore", f"{folder}/redis", f"127.0.0.1:{restored}")
        tool("backup", f"127.0.0.1:{restored}", f"{folder}/theirs")
        server.ask(["FLUSHALL"])
        tool("restore", f"{folder}/theirs", f"127.0.0.1:{ours}")
        ways = {"as a file": loaded, "restored": restored, "home again": ours}
        wrong = [(way, asked) for way, port in ways.items() for asked, _ in replies(port).items() - expected.items()]
    assert not wrong
