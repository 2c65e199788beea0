"""A request for every row of the command table, and the shapes that a single request does not cover."""

import re
from typing import NamedTuple

import replica
from harness import HOST
from probe import ask, command_names, parse
from replica import LIBRARY, SCRIPT, sha

WRITING_SCRIPT = "\"return redis.call('incr',KEYS[1])\""
PUBLISHING_SCRIPT = "\"redis.call('incr',KEYS[1]) redis.call('publish','news',1)\""
# Far enough that no removal of an expired key is counted.
LATER = 9_000_000_000_000


class Sample(NamedTuple):
    name: str
    # None if the command has no sample.
    requests: list[list[object]] | None
    # "write", "read", "keyless", or "other": a keyless request that may need the log.
    kind: str
    is_refused: bool = False
    # "standalone": that port. "one shard": that too, for with several the sample is refused or ends a batch.
    needs: str = ""


def contents(elements: int) -> list[list[object]]:
    """What the samples find. Each pop finds an element, that many times."""
    numbers = range(2, elements + 2)
    return [
        *parse(";".join(line.replace(" ", " @", 1) for line in replica.CONTENTS)),
        *parse("""XGROUP CREATE @stream 1 0; BF.ADD @bf 1; JSON.SET @json $ '{"a":[1],"b":true,"n":1,"s":"x"}'"""),
        ["RPUSH", "{b}list", *numbers],
        ["ZADD", "{b}sorted-set", *(number for number in numbers for _ in range(2))],
    ]


LUA = [["SCRIPT", "LOAD", SCRIPT], ["FUNCTION", "LOAD", "REPLACE", LIBRARY]]

# The arguments of commands that Redis lacks, or whose request in `replica.requests` does not fit here.
ARGUMENTS = {
    "BF.ADD, BF.EXISTS, BF.MADD, BF.MEXISTS": "@bf 1",
    "BF.CARD, BF.DEBUG, BF.INFO": "@bf",
    "BF.INSERT": "@bf ITEMS 1",
    "BF.RESERVE": "@new 0.1 10",
    "BF.SCANDUMP": "@bf 0",
    "JSON.ARRAPPEND, JSON.ARRINDEX": "@json $.a 1",
    "JSON.ARRINSERT, JSON.ARRTRIM": "@json $.a 0 1",
    "JSON.ARRLEN, JSON.ARRPOP, JSON.CLEAR, JSON.DEL, JSON.FORGET, JSON.GET, JSON.MGET": "@json $.a",
    "JSON.DEBUG MEMORY, JSON.OBJKEYS, JSON.OBJLEN, JSON.RESP, JSON.TYPE": "@json",
    "JSON.MERGE, JSON.MSET, JSON.NUMINCRBY, JSON.NUMMULTBY, JSON.SET": "@json $.n 1",
    "JSON.STRAPPEND": """@json $.s '"x"'""",
    "JSON.STRLEN": "@json $.s",
    "JSON.TOGGLE": "@json $.b",
    "JSON.DEBUG HELP, COMMANDLOG HELP, IMPORT HELP, IMPORT SHARDS, KEYSTATS HELP, KEYSTATS HOT, KEYSTATS LARGE": "",
    "INVALIDATIONS CACHES, INVALIDATIONS HELP, INVALIDATIONS PREFIXES, INVALIDATIONS STATUS": "",
    "INVALIDATIONS SUBSCRIBE": "PREFIX key:",
    "INVALIDATIONS UNSUBSCRIBE, CLUSTER ARRANGE, CLUSTER GETSLOTMIGRATIONS, CLUSTER HEALTH": "",
    "INVALIDATIONS IDENTIFY": "1 cache python",
    "IMPORT STATUS": "0",
    "ACL DRYRUN": "default GET @string",
    "AUTH": "default any",
    "CLIENT CAPA": "redirect",
    "CLIENT PAUSE": "0",
    "CLIENT READS": "LEASE",
    "CLIENT STAMP, CLIENT TRACKING": "OFF",
    "COMMAND DOCS, COMMAND INFO": "GET",
    "COMMAND GETKEYS, COMMAND GETKEYSANDFLAGS": "GET @string",
    "COMMANDLOG GET": "1 slow",
    "COMMANDLOG LEN, COMMANDLOG RESET": "slow",
    "CONFIG SET": "slowlog-max-len 128",
    "COPY": "@generic @new REPLACE",
    "DEBUG": "PROTOCOL integer",
    "DELIFEQ": "@string 1",
    "EXPIRE, PEXPIRE": f"@generic {LATER}",
    "FUNCTION DELETE": "lib",
    "HEXPIRE, HPEXPIRE": "@hash 9000000 FIELDS 1 1",
    "INFO": "server",
    "LATENCY HISTOGRAM": "GET",
    "REPLCONF": "capa eof",
    "SCRIPT SHOW": sha(SCRIPT),
    "SETEX, PSETEX": f"@string {LATER} 1",
    "SORT, SORT_RO": "@list",
    "VERSION": "@string",
    "XCFGSET": "@stream IDMP-MAXSIZE 10",
    "XGROUP CREATE": "@stream 2 0",
    "XREAD": "STREAMS @stream 0",
    "XREADGROUP": "GROUP 1 1 STREAMS @stream >",
    "ZLEXCOUNT, ZRANGEBYLEX, ZREMRANGEBYLEX, ZREVRANGEBYLEX": "@sorted-set [1 [1",
}
# These are sent so that they fail, mostly because they would change the deployment.
FAILING_ARGUMENTS = {
    "BF.LOADCHUNK": "@new 1 damaged",
    "CLUSTER ABANDON, CLUSTER ADDSLOTS, CLUSTER FAILOVER, CLUSTER PROMOTE, CLUSTER RECOVER, CLUSTER RESET, SHUTDOWN, INVALIDATIONS ACK": "invalid",
    "INVALIDATIONS CONFIRM": "invalid",
    "CLUSTER ADDSLOTSRANGE, CLUSTER SETSLOT, CLUSTER SKIPENTRY, IMPORT ABORT, IMPORT BEGIN, IMPORT END": "invalid invalid",
    "CLUSTER CANCELSLOTMIGRATIONS": "",
    "CLUSTER MEET": f"{HOST} no-port",
    "CLUSTER MIGRATESLOTS": "SLOTSRANGE 0 0 NODE nobody",
    "IMPORT APPLY": "invalid 1 1 1 1 1 1 1 1",
}
# The requests of these fail too, at least at some ports. Any other error means that a sample tests nothing.
REFUSED = re.compile(
    r"ACL (LOAD|SAVE)|ASKING|BGREWRITEAOF|BGSAVE|CLIENT CACHING|CLUSTER .*|CONFIG REWRITE|DISCARD|EXEC|(FUNCTION|SCRIPT) KILL"
    r"|(FUNCTION )?RESTORE(-ASKING)?|LATENCY GRAPH|MIGRATE|OBJECT FREQ|READONLY|READWRITE|REPLICAOF|SLAVEOF"
)
# Where COMMAND's flags do not say what the sample does. SORT and GEORADIUS write only with STORE, as in SHAPES.
KINDS = {
    "write": re.compile("EVAL|EVALSHA|FCALL"),
    "read": re.compile(
        r"EVAL_RO|EVALSHA_RO|FCALL_RO|WATCH|SORT|GEORADIUS(BYMEMBER)?|FUNCTION (DUMP|LIST)|SCRIPT (EXISTS|SHOW)|(OBJECT|JSON\.DEBUG) HELP"
    ),
    "other": re.compile("IMPORT (ABORT|APPLY|BEGIN|END|STATUS)|SCRIPT (FLUSH|LOAD)|(BG)?SAVE"),
}


def by_command(table: dict[str, str]) -> dict[str, list[list[object]]]:
    return {name: parse(f"{name} {arguments}") for names, arguments in table.items() for name in names.split(", ")}


def commands(port: int) -> list[Sample]:
    failing = by_command(FAILING_ARGUMENTS)
    requests = {name: [words] for name, words in replica.requests().items()} | by_command(ARGUMENTS) | failing
    requests["MULTI"] = parse("MULTI; EXEC")
    flags = {row[0]: row[2] for command in ask(port, "COMMAND").plain() for row in (command, *command[-1])}
    samples = []
    for name in sorted(command_names(port)):
        own = flags[name.lower().replace(" ", "|")]
        flagged = "write" if "write" in own else "read" if "readonly" in own else "keyless"
        kind = next((kind for kind, names in KINDS.items() if names.fullmatch(name)), flagged)
        needs = "one shard" if name in ("MOVE", "SWAPDB") else ""
        samples.append(Sample(name, requests.get(name), kind, name in failing or bool(REFUSED.fullmatch(name)), needs))
    return samples


def shape(name: str, kind: str, text: str, is_refused: bool = False, needs: str = "") -> Sample:
    return Sample(name, parse(text), kind, is_refused, needs)


# No reason in the command table exempts these. The keys a, b and c are in three shards.
SHAPES = [
    shape("GET of a string", "read", "GET @string"),
    shape("PING with a text", "keyless", "PING text"),
    shape("PUBLISH to a channel", "keyless", "PUBLISH news 1"),
    shape("SORT that stores", "write", "SORT @list STORE @new"),
    shape("GEORADIUS that stores", "write", "GEORADIUS @geo 1 1 1 km STORE @new"),
    shape("GEORADIUSBYMEMBER that stores", "write", "GEORADIUSBYMEMBER @geo 1 1 km STORE @new"),
    shape("EVAL that writes", "write", f"EVAL {WRITING_SCRIPT} 1 @string"),
    shape("EVAL that publishes", "write", f"EVAL {PUBLISHING_SCRIPT} 1 @string"),
    shape("EVAL_RO of a string", "read", f'EVAL_RO "{SCRIPT}" 1 @string'),
    shape("MULTI that writes", "write", f"MULTI; INCR @string; EXPIRE @string {LATER}; EXEC"),
    shape("MULTI that reads", "read", "MULTI; GET @string; PTTL @string; EXEC"),
    shape("MULTI that is empty", "keyless", "MULTI; EXEC"),
    shape("MULTI over slots", "write", "MULTI; INCR a; INCR b; EXEC", needs="one shard"),
    shape("MULTI over slots of a numbered database", "write", "SELECT 1; MULTI; INCR a; INCR b; EXEC", needs="standalone"),
    shape("MULTI with a script", "write", f"MULTI; INCR @string; EVAL {WRITING_SCRIPT} 1 @string; EXEC"),
    shape("MULTI with PUBLISH", "write", "MULTI; INCR @string; PUBLISH news 1; EXEC"),
    shape("MULTI with only PUBLISH", "keyless", "MULTI; PUBLISH news 1; EXEC"),
    shape("MULTI that aborts", "keyless", "MULTI; INCR @string; INCR; EXEC", is_refused=True),
    shape("MULTI that is discarded", "keyless", "MULTI; INCR @string; DISCARD"),
    shape("invalid command", "keyless", "NOSUCH 1", is_refused=True),
    shape("invalid subcommand", "keyless", "CLIENT NOSUCH", is_refused=True),
    shape("invalid arity", "keyless", "SET @string", is_refused=True),
    shape("invalid option", "write", "SET @string 1 NOSUCH", is_refused=True),
    shape("invalid type", "write", "LPUSH @string 1", is_refused=True),
    shape("invalid number of keys", "write", "EVAL return 9 @string", is_refused=True),
    shape("invalid timeout", "write", "BLPOP @list never", is_refused=True),
    shape("invalid across slots", "write", "RPOPLPUSH @string a", is_refused=True),
    shape("invalid for the user", "write", "SET secret@ 1", is_refused=True),
    shape("BRPOP of a stored element", "write", "BRPOP @new @list 0"),
    shape("BLPOP behind its push", "write", "RPUSH @new 1; BLPOP @new 0"),
    shape("BLMOVE of a stored element", "write", "BLMOVE @list @new LEFT RIGHT 0"),
    shape("BZPOPMIN of a stored element", "write", "BZPOPMIN @sorted-set 0"),
    shape("XREAD BLOCK of a stored entry", "read", "XREAD BLOCK 0 STREAMS @stream 0"),
    shape("XREADGROUP BLOCK behind XADD", "write", "XADD @stream * f 1; XREADGROUP GROUP 1 1 BLOCK 0 STREAMS @stream >"),
    shape("SELECT of the same database", "keyless", "SELECT 0"),
    shape("SELECT of another database", "write", "SELECT 1; INCR @string; SELECT 0", needs="one shard"),
    shape("MGET over slots", "read", "MGET a b c", needs="standalone"),
    shape("MSET over slots", "write", "MSET a 1 b 1 c 1", needs="standalone"),
    shape("DEL over slots", "write", "DEL a b c", needs="standalone"),
]
