"""What a fixture holds: the writes for each format version, and the requests that read all of it back."""

import hashlib
import json
import shlex

YEAR_2200_MS = 7258118400000
CENTURY_S = 100 * 365 * 86400
LARGE = "\0" * (1 << 20) + "longer than one log entry"
LIBRARY = """#!lua name=@
redis.register_function('@_append', function(keys, args) return redis.call('APPEND', keys[1], args[1]) end)
redis.register_function{function_name='@_length', flags={'no-writes'}, callback=function(keys) return redis.call('STRLEN', keys[1]) end}"""

# By the version that first has them. `@` stands for the round's name; a hash tag keeps one request's keys in one slot.
# A log holds requests and not their results, so those that use the time, a seed or floating point matter most.
WRITES = {
    1: f"""
        SET @:string text
        SET @:empty ''
        SET @:binary:\xff\x01 \xfe\x80\x01
        SET @:integer -9223372036854775807
        INCRBY @:counter 41
        INCRBYFLOAT @:float 0.1
        INCRBYFLOAT @:float 1e-3
        SETRANGE @:padded 300 end
        SET @:deadline:absolute value PXAT {YEAR_2200_MS}
        SET @:deadline:relative value EX {CENTURY_S}
        SET @:deadline:removed value EX {CENTURY_S}
        PERSIST @:deadline:removed
        MSET {{@}}:one 1 {{@}}:two 2 {{@}}:deleted 3
        RENAME {{@}}:two {{@}}:renamed
        COPY {{@}}:one {{@}}:copied
        DEL {{@}}:deleted
        HSET @:hash a 1 b two c '' deleted x
        HDEL @:hash deleted
        HINCRBYFLOAT @:hash a 0.25
        HSET @:hash:deadline a 1
        EXPIRE @:hash:deadline {CENTURY_S}
    """,
    2: f"""
        HSET @:hash:fields absolute 1 relative 2 none 3
        HPEXPIREAT @:hash:fields {YEAR_2200_MS} FIELDS 1 absolute
        HEXPIRE @:hash:fields {CENTURY_S} FIELDS 1 relative
        RPUSH {{@}}:list c a 7 b '' -1
        LINSERT {{@}}:list BEFORE a inserted
        LMOVE {{@}}:list {{@}}:list:moved LEFT RIGHT
        BLPOP {{@}}:list 1
        SORT {{@}}:list ALPHA STORE {{@}}:list:sorted
        SADD {{@}}:set a b c d e f g h 1
        SPOP {{@}}:set 3
        SADD {{@}}:set:integers 1 -70000 5000000000
        SUNIONSTORE {{@}}:set:union {{@}}:set {{@}}:set:integers
        ZADD {{@}}:zset -inf low 0.1 a 0.1 b 3 c 1e300 d inf high
        ZINCRBY {{@}}:zset 0.2 a
        ZUNIONSTORE {{@}}:zset:union 2 {{@}}:zset {{@}}:set WEIGHTS 2 0.5
        PEXPIREAT {{@}}:zset:union {YEAR_2200_MS}
        GEOADD {{@}}:geo 13.4 52.5 berlin 2.35 48.85 paris
        GEOSEARCHSTORE {{@}}:geo:near {{@}}:geo FROMLONLAT 8 50 BYRADIUS 900 km STOREDIST
        SETBIT @:bitmap 100 1
        BITFIELD @:bitmap INCRBY u5 3 9
        PFADD @:hyperloglog a b c d e
        XADD @:stream 1-1 a 1
        XADD @:stream 1-2 a 2 b 3
        XADD @:stream 2-0 deleted 1
        XADD @:stream * stamped 1
        XGROUP CREATE @:stream readers 0
        XGROUP CREATE @:stream idle $
        XGROUP CREATECONSUMER @:stream idle nobody
        XREADGROUP GROUP readers first COUNT 3 STREAMS @:stream >
        XACK @:stream readers 1-1
        XCLAIM @:stream readers second 0 1-2
        XDEL @:stream 2-0
        XGROUP CREATE @:stream:empty readers $ MKSTREAM
        EVAL "redis.call('SET', KEYS[1], cjson.encode({{redis.call('TIME'), math.random(1000000)}}))" 1 @:scripted
        FCALL @_append 1 @:called once
    """,
    3: """
        XADD @:stream:references 1-1 a 1
        XADD @:stream:references 1-2 a 2
        XADD @:stream:references 1-3 a 3
        XGROUP CREATE @:stream:references readers 0
        XREADGROUP GROUP readers first STREAMS @:stream:references >
        XDELEX @:stream:references DELREF IDS 1 1-1
        XACKDEL @:stream:references readers ACKED IDS 1 1-2
        BITOP DIFF {@}:difference {@}:renamed {@}:one
        EVAL "return redis.call('BLPOP', KEYS[1], 0)" 1 {@}:list
    """,
    # A script is in the log as its writes.
    5: """
        EVAL "redis.call('SADD', KEYS[1], 'a', 'b', 'c'); redis.call('SET', KEYS[2], redis.call('SPOP', KEYS[1]))" 2 {@}:drawn {@}:won
        EVAL "redis.call('SET', KEYS[1], redis.call('GET', KEYS[2]), 'EX', 3000000000)" 2 {@}:copied:by:script {@}:one
    """,
    6: """
        JSON.SET {@}:document $ '{"z":null,"a":[1,-2.5,1e300,true],"text":"caf\\u00e9","inner":{"n":0.1,"on":false},"deleted":{}}'
        JSON.NUMINCRBY {@}:document $..n 0.2
        JSON.NUMMULTBY {@}:document $.a[0:2] 3
        JSON.STRAPPEND {@}:document .text '" au lait"'
        JSON.TOGGLE {@}:document $.inner.on
        JSON.ARRAPPEND {@}:document $.a 18446744073709551615 [] '"popped"'
        JSON.ARRINSERT {@}:document $.a 1 '{"inserted":1.0}'
        JSON.ARRPOP {@}:document $.a
        JSON.DEL {@}:document $.deleted
        COPY {@}:document {@}:document:copied
        JSON.MERGE {@}:document:copied $ '{"z":null,"inner":{"merged":[1]}}'
        JSON.ARRTRIM {@}:document:copied $.a 1 2
        JSON.CLEAR {@}:document:copied $.inner.*
        JSON.MSET {@}:document $.added 1 {@}:document:deadline $ {}
        EXPIRE {@}:document:deadline 3000000000
        EVAL "redis.call('JSON.SET', KEYS[1], '$', cjson.encode({time = redis.call('TIME')}))" 1 @:document:scripted
        BF.ADD {@}:filter item0
        BF.MADD {@}:filter item1 '' \xfe\x80\x01
        COPY {@}:filter {@}:filter:deadline
        EXPIRE {@}:filter:deadline 3000000000
        BF.RESERVE @:filter:empty 0.001 50
        BF.INSERT @:filter:fixed CAPACITY 20 ERROR 0.05 NONSCALING ITEMS item0 item2
    """,
    # The ids lie in the future, so that no iid expires.
    7: """
        XADD @:stream:produced 9000000000000-0 a 0
        XCFGSET @:stream:produced IDMP-MAXSIZE 5
        XADD @:stream:produced IDMP first 1 * a 1
        XADD @:stream:produced IDMP first 1 * a 1
        XADD @:stream:produced IDMPAUTO second * a 2
        XIDMPRECORD @:stream:produced first 0 9000000000000-0
        XGROUP CREATE @:stream:produced readers $
        XNACK @:stream:produced readers FAIL IDS 2 9000000000000-2 9000000000000-1 FORCE
        XREADGROUP GROUP readers first COUNT 1 CLAIM 1000 STREAMS @:stream:produced >
    """,
}

# From version 5, sent to each node's standalone port, so that most are forwarded. `@` stands for the round and the node.
FORWARDED = [
    ["HINCRBY", "forwarded:counts", "writes", 1],
    ["RPUSH", "forwarded:list", "@", "popped"],
    ["RPOP", "forwarded:list"],
    ["MSET", "forwarded:@:one", 1, "forwarded:@:two", 2],
    ["EVAL", "return redis.call('APPEND', KEYS[1], '@')", 1, "forwarded:scripted"],
    ["SET", "forwarded:@:large", LARGE],
]

# From version 5, for what has several databases: (database, request). `@` stands for the round's name.
DATABASES = ("0", "5", "6")
ACROSS_DATABASES = [
    ("5", ["SET", "@:five", "five", "PXAT", YEAR_2200_MS]),
    ("5", ["RPUSH", "@:moved", "a", "b"]),
    ("5", ["MOVE", "@:moved", 6]),
    ("0", ["COPY", "@:hash", "@:copied", "DB", 5]),
    ("0", ["SWAPDB", 5, 6]),
]

# More elements than the compact encodings hold.
MANY = range(600)
LONG_WRITES = {
    1: [["HSET", "@:hash:long", *(word for n in MANY for word in (f"field{n}", n))], ["SET", "@:large", LARGE]],
    2: [
        ["HPEXPIREAT", "@:hash:long", YEAR_2200_MS, "FIELDS", 2, "field1", "field599"],
        ["RPUSH", "@:list:long", *(f"element {n:020}" for n in MANY)],
        ["SADD", "@:set:long", *(f"member{n}" for n in MANY)],
        ["SPOP", "@:set:long", 5],
        ["ZADD", "@:zset:long", *(word for n in MANY for word in (n / 8, f"member{n}"))],
        ["EVAL", "for n = 1, 250 do redis.call('XADD', KEYS[1], n .. '-0', 'n', n) end", 1, "@:stream:long"],
        ["XTRIM", "@:stream:long", "MAXLEN", 220],
        ["PFADD", "@:hyperloglog:dense", *range(3000)],
    ],
    6: [
        ["JSON.SET", "@:document:long", "$", json.dumps({"rows": [{"n": n / 8} for n in MANY], **{f"member{n}": n for n in MANY}})],
        ["JSON.DEL", "@:document:long", "$.rows[100:200]"],
        ["BF.INSERT", "@:filter:grown", "CAPACITY", 10, "EXPANSION", 3, "ITEMS", *(f"item{n}" for n in MANY)],
        ["BF.INSERT", "@:filter:long", "CAPACITY", 200_000, "ITEMS", *(f"item{n}" for n in MANY)],
    ],
}

# A write to a key of each type that keeps the key and does not depend on the time. `@` stands for a number.
CHANGES = {
    "string": ["SETRANGE", "@", "changed"],
    "hash": ["HSET", "changed@", "yes"],
    "list": ["RPUSH", "changed@"],
    "set": ["SADD", "changed@"],
    "zset": ["ZADD", "2.5", "changed@"],
    "stream": ["XADD", "900000000000@-0", "changed", "yes"],
    "ReJSON-RL": ["JSON.SET", "$.changed@", "true"],
    "MBbloom--": ["BF.ADD", "changed@"],
}
CONTENTS = {
    "string": [["GET"]],
    "hash": [["HGETALL"]],
    "list": [["LRANGE", "0", "-1"]],
    "set": [["SMEMBERS"]],
    "zset": [["ZRANGE", "0", "-1", "WITHSCORES"]],
    "stream": [["XRANGE", "-", "+"]],
    "ReJSON-RL": [["JSON.GET"]],
    "MBbloom--": [["BF.DEBUG"], ["BF.MEXISTS", "item0", "item1", "item2", "item599", "", "changed1", "changed2", "absent"]],
}


def writes(name, version):
    """One round of writes, to keys that begin with `name`."""
    requests = []
    for since in range(1, version + 1):
        requests += [shlex.split(line) for line in WRITES.get(since, "").strip().splitlines()] + LONG_WRITES.get(since, [])
    return [named(words, name) for words in requests]


def named(words: list, name: str) -> list[str]:
    return [str(word).replace("@", name) for word in words]


def script(name):
    """The text of a script for the script cache, and its hash."""
    text = f"return {{'{name}', redis.call('GET', KEYS[1])}}"
    return text, hashlib.sha1(text.encode()).hexdigest()


def change(key, kind, number):
    command, *rest = CHANGES[kind]
    if "hyperloglog" in key:
        command, *rest = "PFADD", "changed@"
    return [command, key, *(word.replace("@", str(number)) for word in rest)]


def reads(key, kind, version, call):
    """The requests that show all of one key. `call` sends a request."""
    requests = [["TYPE", key], ["PEXPIRETIME", key], *([command, key, *rest] for command, *rest in CONTENTS[kind])]
    if kind == "hash" and version >= 2:
        names = sorted(call("HKEYS", key))
        names = names if len(names) < 10 else ["field0", "field1", "field599"]
        requests.append(["HPEXPIRETIME", key, "FIELDS", str(len(names)), *names])
    if kind == "stream":
        requests.append(["XINFO", "STREAM", key, "FULL"])
    if kind == "MBbloom--":
        requests.append(["BF.SCANDUMP", key, "0"])
        while cursor := call(*requests[-1])[0]:
            requests.append(["BF.SCANDUMP", key, str(cursor)])
    if "hyperloglog" in key:
        requests.append(["PFCOUNT", key])
    return requests
