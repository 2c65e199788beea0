"""Random commands and transactions whose keys are in different slots. Their replies and effects depend on nothing but their order."""

import random
from collections.abc import Iterator
from typing import NamedTuple

from mixes import TAGS

# In a template a word in lower case is a kind of argument, and any other stands for itself. A comma joins what comes together;
# `a|b` is either, `x+` one to three, `x?` perhaps one. `~` marks a reply without an order. The first of a family creates a key.
FAMILIES = {
    "string": """
        SET string member PXAT,deadline|KEEPTTL|EX,days?; SET string member NX|XX GET?; GET string; APPEND string x; INCR string
        GETDEL string; GETEX string PERSIST; SETBIT string 70 1; MGET string any+; MSET string,member string,member+
        MSETNX string,member string,member+; LCS string string LEN|IDX?; BITOP AND|OR|XOR|DIFF|ONE string string string+
        BITOP NOT string string+; MSET string member string; MSETEX 2 string member string member NX|XX? KEEPTTL?""",
    "list": """
        RPUSH list member+; LPOP list; LRANGE list 0 -1; LTRIM list 1 -1; LMPOP lists LEFT|RIGHT COUNT,count?; BLPOP list 0.001
        SORT list|set ALPHA DESC? LIMIT,0,count? STORE list; SORT list STORE list; SORT_RO list ALPHA""",
    "set": """
        SADD set member+; SREM set member+; ~SMEMBERS set; SMOVE set set member; ~SINTER set set+; ~SUNION set set+; ~SDIFF set set+
        SINTERSTORE set set+; SUNIONSTORE set set+; SDIFFSTORE set set+; SINTERCARD sets LIMIT,count?; SINTERCARD 2 set set LIMIT -1""",
    "zset": """
        ZADD zset score,member+; ZINCRBY zset score member; ZPOPMIN zset; ZRANGE zset 0 -1 WITHSCORES; ZMPOP zsets MIN|MAX COUNT,count?
        ZUNION zsets WEIGHTS,1,2? AGGREGATE,MIN|AGGREGATE,COUNT? WITHSCORES?; ZINTER zsets WITHSCORES?; ZDIFF zsets WITHSCORES?
        ZUNIONSTORE zset zsets WEIGHTS,1,2?; ZINTERSTORE zset zsets AGGREGATE,MAX?; ZDIFFSTORE zset zsets; ZINTERCARD zsets
        ZUNIONSTORE zset 2 zset set; ZRANGESTORE zset zset 0 count REV?; ZRANGESTORE zset zset score +inf BYSCORE""",
    "hash": """
        HSET hash member,member+; HDEL hash member; ~HGETALL hash; HINCRBY hash member 1; HPEXPIREAT hash deadline FIELDS 2 a b
        HPEXPIRETIME hash FIELDS 3 a b 1; HPERSIST hash FIELDS 1 a; HEXPIRE hash days FIELDS 1 1""",
    "stream": """
        XADD stream 5-* member member; XDEL stream 5-0|5-1; XRANGE stream - +; XGROUP CREATE stream G 0 MKSTREAM; XPENDING stream G
        XREADGROUP GROUP G A COUNT 1 STREAMS stream >; XACK stream G 5-0; XREAD STREAMS stream 0; XINFO GROUPS stream""",
    "geo": """
        GEOADD geo longitude,38,member+; GEOSEARCHSTORE geo geo FROMLONLAT 14 38 BYRADIUS 100|500 km
        GEORADIUS geo 14 38 100|500 km STORE geo; GEORADIUSBYMEMBER geo member 100|500 km STORE geo""",
    "counter": "PFADD counter member+; PFCOUNT counter counter+; PFCOUNT counter list; PFMERGE counter counter+; RENAME counter counter",
    "json": """
        JSON.SET json $ document; JSON.GET json; JSON.NUMINCRBY json $.n 1; JSON.MGET json json+ $.n
        JSON.MSET json,$,document json,$,document+; JSON.MSET json $ document json $ {""",
    "filter": "BF.ADD filter member; BF.EXISTS filter member; BF.CARD filter",
}
OF_ANY_KEY = """
    DEL any+; UNLINK any any; EXISTS any any+; TOUCH any any+; RENAME any any; RENAME any any; RENAMENX any any; COPY any any REPLACE?
    TYPE any; PEXPIREAT any deadline NX|GT|LT?; EXPIRE any days; PEXPIREAT any 1; PERSIST any; PEXPIRETIME any"""
KEYLESS = "PING; ECHO member; PUBLISH news member; UNWATCH"
# Each makes EXEC discard its transaction.
INVALID = "NOSUCH any; RENAME any; GET"
# Database 0 refuses these over several slots.
OF_WHOLE_DATABASES = """
    LMOVE list list LEFT RIGHT; RPOPLPUSH list list; BLMOVE list list LEFT RIGHT 0.001; BRPOPLPUSH list list 0.001
    BLPOP list list 0.001; BRPOP list list 0.001; BLMPOP 0.001 2 list list LEFT; BZPOPMIN zset zset 0.001; BZPOPMAX zset zset 0.001
    BZMPOP 0.001 2 zset zset MIN; XREAD STREAMS stream stream 0 0; XREADGROUP GROUP G A STREAMS stream stream > >
    EVAL script 2 any any; EVAL_RO script 2 any any"""
# Where docs/reference/differences.md lists a difference from Redis, a single node is the measure.
UNLIKE_REDIS = """
    DELIFEQ string member; HSETEX hash PXAT deadline FIELDS 1 a member; HGETEX hash PXAT 1 FIELDS 1 b; OBJECT ENCODING any
    SET string member PXAT 1; MSETEX 2 string member string member PXAT 1|deadline; XINFO STREAM stream; BF.INFO filter"""

DAY_S = 86_400
# Deadlines lie whole days from now, or from this time.
LATER_MS = 9_000_000_000_000
VALUES = {
    "member": ["a", "b", "c", "1", "2", "-7", "x" * 65, "é\t"],
    "score": ["0", "1", "2", "-1", "1.5"],
    "longitude": ["13.4", "15.5", "90"],
    "count": ["1", "2", "5"],
    "days": [str(days * DAY_S) for days in (1, 2, 3)],
    "document": ['{"n":1}', '{"n":2.5,"a":[1,"x",null]}', "[]"],
    "script": ["return {redis.call('type',KEYS[1]),redis.call('exists',KEYS[2])}"],
}
KEYS_PER_FAMILY = 4
# The Redis that the tests install has no modules.
IN_REDIS = [family for family in FAMILIES if family not in ("json", "filter")]


class Request(NamedTuple):
    words: list[str]
    is_unordered: bool = False
    # It comes from a second client, at another node.
    is_other: bool = False
    # It is repeated until it gives 0.
    is_awaited: bool = False


def templates(text: str) -> list[str]:
    return [template.strip() for template in text.replace("\n", ";").split(";") if template.strip()]


class Generator:
    """The seed chooses a few families, so that requests build on each other, and which keys share a slot."""

    def __init__(self, seed: int, database: int, suits_redis: bool) -> None:
        self.random = random.Random(seed)
        names = IN_REDIS if suits_redis else list(FAMILIES)
        self.families = list(dict.fromkeys([names[seed % len(names)], *self.random.sample(names, 2)]))
        # The bytes of a HyperLogLog differ from Redis's, so no other family's command meets one.
        self.types = [family for family in self.families if family != "counter"]
        further = (OF_WHOLE_DATABASES if database else "") + ("" if suits_redis else UNLIKE_REDIS)
        tags = self.random.choice([[""], TAGS, ["", "", *TAGS]])
        self.keys = {family: [f"{family}{self.random.choice(tags)}{n}" for n in range(KEYS_PER_FAMILY)] for family in FAMILIES}
        own = [template for family in self.families for template in templates(FAMILIES[family])]
        fitting = [template for template in templates(further) if {"any", *self.families} & set(template.split())]
        self.templates = own * 2 + templates(OF_ANY_KEY) + fitting
        # Keys whose time has come, and that may still await their removal.
        self.lapsed: list[str] = []

    def all_keys(self) -> list[str]:
        return [key for keys in self.keys.values() for key in keys]

    def key(self, family: str) -> str:
        if family == "any" or (family != "counter" and self.random.random() < 0.05):
            family = self.random.choice(self.types)
        return self.random.choice(self.keys[family])

    def words(self, kind: str) -> list[str]:
        if kind == "any" or kind in FAMILIES:
            return [self.key(kind)]
        if kind.removesuffix("s") in FAMILIES:
            count = self.random.choice([2, 2, 3])
            return [str(count), *(self.key(kind[:-1]) for _ in range(count))]
        if kind == "deadline":
            return [str(LATER_MS + self.random.randrange(100_000) * DAY_S * 1000)]
        return [self.random.choice(VALUES[kind]) if kind in VALUES else kind]

    def request(self, template: str) -> Request:
        words = []
        for part in template.lstrip("~").split():
            is_marked = len(part) > 1 and part[-1] in "?+"
            times = self.random.choice([0, 0, 1] if part[-1] == "?" else [1, 2, 3]) if is_marked else 1
            for _ in range(times):
                group = self.random.choice((part[:-1] if is_marked else part).split("|"))
                words += [word for kind in group.split(",") for word in self.words(kind)]
        return Request(words, template.startswith("~"))

    def command(self) -> Request:
        return self.request(self.random.choice(self.templates))

    def single(self) -> list[Request]:
        """Outside MULTI, JSON.MSET is split by slot, and one part can fail alone."""
        request = self.command()
        return [Request(["MULTI"]), request, Request(["EXEC"])] if request.words[0] == "JSON.MSET" else [request]

    def creation(self) -> Request:
        return self.request(templates(FAMILIES[self.random.choice(self.families)])[0])

    def transaction(self) -> list[Request]:
        body = [self.command() for _ in range(self.random.choice([1, 2, 3, 5, 12]))]
        for text, chance in ((KEYLESS, 0.2), (INVALID, 0.05)):
            if self.random.random() < chance:
                body.insert(self.random.randrange(len(body) + 1), self.request(self.random.choice(templates(text))))
        return [Request(["MULTI"]), *body, Request(["DISCARD" if self.random.random() < 0.03 else "EXEC"])]

    def watched(self) -> list[Request]:
        """What comes between surely changes its keys, or surely does not: Redis counts some writes that change nothing."""
        between = self.random.choice(["EXISTS any any", "MSET any x", "MSET any x any x", "BITOP NOT any end{a}"])
        watch = self.request("WATCH any+")
        # A removal at the moment of EXEC can fail the watch of an absent key in its slot, which is a listed difference.
        removals = [Request(["DEL", key]) for key in self.lapsed]
        self.lapsed.clear()
        return [*removals, watch, self.request(between)._replace(is_other=self.random.random() < 0.7), *self.transaction()]

    def expiry(self) -> list[Request]:
        key = self.key("any")
        self.lapsed.append(key)
        return [Request(["PEXPIRE", key, "20"]), Request(["EXISTS", key], is_awaited=True)]

    def steps(self) -> Iterator[list[Request]]:
        """Without end. No step leaves a transaction open or a key watched."""
        kinds = [lambda: [self.creation(), self.creation()], self.single, self.transaction, self.watched, self.expiry]
        for _ in range(KEYS_PER_FAMILY):
            yield [self.creation() for _ in self.families]
        while True:
            yield self.random.choices(kinds, [15, 35, 35, 14, 1])[0]()
