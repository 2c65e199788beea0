"""How the cost of each family of commands grows with the size of its value, and with bystanders."""

import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import product

from benchmarks.driver import Rows, drive, drive_apart, take_turns
from benchmarks.report import NOT_INSTALLED, Row, Spread
from benchmarks.sections.growth_scenes import SCENES, Case, Scene
from benchmarks.setup import Kind, Setup
from benchmarks.targets import Single, Target, allow_open_files
from resp import Connection, encode

Words = list[str | int | float]

GROWTH_GOAL = 2.0
SHORT_ANSWER_GOAL = 2.0
VECTOR_GOAL = 1.5
# The smaller size is this part of --keys, and a case's share of a round this part of --seconds.
PART = 10
FILLED_AT_ONCE = 500
LONGEST_PIPELINE = 256
TIMEOUT_S = 120
SETTLE_S = 0.002
OPEN_FILES = 16_384
FAR_FUTURE_S = 1_000_000


def each(head: str, element: Callable[[int], Words]) -> Callable[[range], list[Words]]:
    """One request for all the elements."""
    return lambda numbers: [[*head.split(), *(word for n in numbers for word in element(n))]]


def stream(numbers: range) -> list[Words]:
    """All entries are pending with one consumer."""
    added: list[Words] = [["XADD", "stream", f"{n + 1}-0", "field", "value"] for n in numbers]
    return [*added, ["XREADGROUP", "GROUP", "group", "busy", "STREAMS", "stream", ">"]]


def dated(numbers: range) -> list[Words]:
    fields = [f"e{n}" for n in numbers]
    return [*each("HSET dated", lambda n: [f"e{n}", n])(numbers), ["HEXPIRE", "dated", FAR_FUTURE_S, "FIELDS", len(fields), *fields]]


def scripted(numbers: range) -> list[Words]:
    """Keys all over the slots, and functions that read one, or so many."""
    library = """#!lua name=growth
        redis.register_function('one', function(keys) return redis.call('GET', keys[1]) end)
        redis.register_function('many', function(_, args) for n = 1, args[1] do redis.call('GET', 'e' .. n) end end)"""
    load: list[Words] = [["FUNCTION", "LOAD", library]] if numbers.start == 0 else []
    return [*load, *each("MSET", lambda n: [f"e{n}", n])(numbers)]


# The requests that add some of a family's elements.
FILL: dict[str, Callable[[range], list[Words]]] = {
    "string": lambda numbers: [["APPEND", "string", "x" * len(numbers)]],
    "bitmap": lambda numbers: [["APPEND", "bitmap", "U" * len(numbers)]],
    "hyperloglog": each("PFADD sketch", lambda n: [f"e{n}"]),
    "hash": each("HSET hash", lambda n: [f"e{n}", n]),
    "hash-expiry": dated,
    "list": each("RPUSH list", lambda n: [f"e{n}"]),
    "set": each("SADD set", lambda n: [f"e{n}"]),
    "sorted-set": each("ZADD zset", lambda n: [n, f"e{n}"]),
    "lex": each("ZADD lex", lambda n: [0, f"e{n}"]),
    # A grid that grows northwards: a search finds as many at every size.
    "geo": each("GEOADD geo", lambda n: [n % 1000 / 100, n // 1000 / 100 % 80, f"e{n}"]),
    "stream": stream,
    "keys": each("MSET", lambda n: [f"{{tag}}:{n}", n]),
    "script": scripted,
}
BEFORE = ["XGROUP CREATE stream group 0 MKSTREAM", "XGROUP CREATECONSUMER stream group idle",
          "SADD few e1 e2 other", "ZADD zfew 1 e1 2 e2 3 other"]

# Requests that leave the size as it was, separated by commas. SIZE stands for the size, MID for half of it, and CURSOR for the
# cursor that the same command returns after half the elements. Trimming replaces the stream's entries, so it comes last.
CASES = {
    "string": ["GETRANGE string MID MID", "SETRANGE string MID y", "STRLEN string", "EXPIRE string 1000000, PERSIST string",
               "RENAME string renamed, RENAME renamed string"],
    "bitmap": ["GETBIT bitmap MID", "SETBIT bitmap MID 1, SETBIT bitmap MID 0", "BITFIELD bitmap INCRBY u8 MID 1",
               "BITPOS bitmap 1 MID", "BITCOUNT bitmap", "BITOP NOT inverse bitmap"],
    "hyperloglog": ["PFADD sketch e1", "PFCOUNT sketch", "PFMERGE merged sketch"],
    "hash": ["HGET hash eMID", "HSET hash new 1, HDEL hash new", "HINCRBY hash eMID 1", "HRANDFIELD hash 10", "HSCAN hash CURSOR"],
    "hash-expiry": ["HLEN dated", "HTTL dated FIELDS 1 eMID", "HPERSIST dated FIELDS 1 eMID, HEXPIRE dated 1000000 FIELDS 1 eMID",
                    "HRANDFIELD dated"],
    "list": ["LPUSH list new, LPOP list", "LMOVE list list LEFT RIGHT", "LINDEX list MID", "LSET list MID e", "LRANGE list 0 9",
             "LREM list 1 new, LPUSH list new", "LTRIM list 1 -1, LPUSH list e", "LPOS list absent", "SORT list BY nosort LIMIT 0 10"],
    "set": ["SISMEMBER set eMID", "SADD set new, SREM set new", "SRANDMEMBER set 10", "SSCAN set CURSOR", "SINTER set few",
            "SDIFF few set", "SINTERCARD 2 set set LIMIT 10", "SMOVE set few eMID, SMOVE few set eMID"],
    "sorted-set": ["ZSCORE zset eMID", "ZADD zset MID new, ZREM zset new", "ZRANK zset eMID", "ZCOUNT zset 1 MID",
                   "ZRANGE zset MID +inf BYSCORE LIMIT 0 10", "ZPOPMIN zset, ZADD zset 0 e0", "ZRANDMEMBER zset 10", "ZSCAN zset CURSOR",
                   "ZINTER 2 zset zfew", "ZREMRANGEBYSCORE zset MID MID, ZADD zset MID eMID"],
    "lex": ["ZRANGEBYLEX lex [eMID + LIMIT 0 10", "ZLEXCOUNT lex - [eMID", "ZSCAN lex CURSOR"],
    "geo": ["GEOPOS geo eMID", "GEODIST geo e0 eMID", "GEOSEARCH geo FROMMEMBER eMID BYRADIUS 2 km ASC COUNT 10"],
    "stream": ["XRANGE stream MID + COUNT 10", "XREVRANGE stream MID - COUNT 10",
               "XPENDING stream group", "XPENDING stream group - + 10 idle", "XREADGROUP GROUP group busy COUNT 10 STREAMS stream MID",
               "XACK stream group MID, XCLAIM stream group busy 0 MID FORCE", "XAUTOCLAIM stream group busy 0 MID COUNT 10",
               "XINFO STREAM stream", "XADD stream MAXLEN SIZE * field value"],
    "keys": ["GET {tag}:MID", "SET {tag}:new 1, DEL {tag}:new", "SCAN CURSOR", "RANDOMKEY", "DBSIZE"],
    "script": ["FCALL one 1 eMID", "FCALL many 0 MID"],
}
# These have a goal for their cost too, not only for its growth.
SHORT_ANSWERS = ("ZSCAN", "SCAN", "RANDOMKEY", "XPENDING", "PFCOUNT", "FCALL")
CPU_GOALS = dict.fromkeys(SHORT_ANSWERS, SHORT_ANSWER_GOAL) | dict.fromkeys(("PFMERGE", "BITCOUNT"), VECTOR_GOAL)


@dataclass
class Filled:
    """A server whose values have one size."""

    server: Target
    connection: Connection
    size: int

    def send(self, requests: list[Words], times: int = 1) -> None:
        self.connection.send(b"".join(encode(*words) for words in requests) * times)
        for _ in range(len(requests) * times):
            self.connection.read()

    def fill(self, family: str) -> None:
        for first in range(0, self.size, FILLED_AT_ONCE):
            self.send(FILL[family](range(first, min(first + FILLED_AT_ONCE, self.size))))

    def requests(self, case: str) -> list[Words]:
        case = case.replace("MID", str(self.size // 2)).replace("MAXLEN SIZE", f"MAXLEN {self.size}")
        if "CURSOR" in case:
            cursor, _ = self.connection.call(*case.replace("CURSOR", "0").split(), "COUNT", self.size // 2)
            case = case.replace("CURSOR", cursor)
        return [[*request.split()] for request in case.split(",")]

    def cost_us(self, requests: list[Words], seconds: float) -> float:
        """CPU for the requests, sent once. The pipeline doubles, so that slow ones end in time and fast ones share system calls."""
        before, end = self.server.cpu_us(), time.monotonic() + seconds
        sent, pipeline = 0, 1
        while not sent or time.monotonic() < end:
            self.send(requests, pipeline)
            sent, pipeline = sent + pipeline, min(2 * pipeline, LONGEST_PIPELINE)
        return (self.server.cpu_us() - before) / sent


def measured(setup: Setup, name: str, case: str, servers: list[Filled]) -> Row:
    """`servers`: ours at the smaller size and at the larger one, then the peer's."""
    requests = [filled.requests(case) for filled in servers]
    sized = [(filled.server, filled.size) for filled in servers]
    return grown(name, sized, setup, lambda at: servers[at].cost_us(requests[at], setup.seconds / PART))


def staged(redis: Kind, setup: Setup, name: str, case: Case, stack: ExitStack) -> Row:
    """Each round is one run in a new scene."""
    allow_open_files(OPEN_FILES)
    servers: list[Target] = [Single(stack, kind) for kind in (setup.ours, redis)]
    smaller = max(2, min(setup.keys // case.part, case.most) // PART)
    sized = [(server, size) for server in servers for size in (smaller, smaller * PART)]

    def cost_us(at: int) -> float:
        server, size = sized[at]
        setting = case.stand_in if case.stand_in and server is servers[-1] else case.setting
        with Scene(server.port, size) as scene:
            work = setting(scene)
            before = settled_cpu_us(server)
            work()
            return settled_cpu_us(server) - before

    return grown(name, sized, setup, cost_us)


def settled_cpu_us(server: Target) -> float:
    """The kernel adds a running thread's time to its process only at a tick, or when the thread sleeps."""
    time.sleep(SETTLE_S)
    return server.cpu_us()


def grown(name: str, servers: list[tuple[Target, int]], setup: Setup, cost_us: Callable[[int], float]) -> Row:
    """`cost_us` measures one of the servers, which come with their sizes."""
    costs = take_turns(setup.rounds, range(len(servers)), lambda at, _: cost_us(at)).values()
    figures: dict[str, dict[str, float]] = {}
    for (server, size), cost in zip(servers, costs, strict=True):
        figures.setdefault(server.name, {})[f"cpu_us_at_{size}"] = Spread.of(cost).median
    peer, rounds = servers[-1][0].name, list(zip(*costs, strict=True))
    ratios = {
        f"growth / {peer}": Spread.of([large / small / (their_large / their_small) for small, large, their_small, their_large in rounds]),
        f"cpu_us / {peer}": Spread.of([large / their_large for _, large, _, their_large in rounds]),
    }
    further = tuple((f"cpu_us / {peer}", "<=", goal) for command, goal in CPU_GOALS.items() if name.split()[1].startswith(command))
    return Row(name, figures, ratios, (f"growth / {peer}", "<=", GROWTH_GOAL), further_goals=further)


def start(family: str, stack: ExitStack, setup: Setup) -> list[Filled]:
    servers = []
    for kind, size in product((setup.ours, setup.valkey()), (setup.keys // PART, setup.keys)):
        server = Single(stack, kind)
        servers.append(Filled(server, stack.enter_context(Connection(server.port, timeout=TIMEOUT_S)), size))
    for filled in servers:
        filled.send([[*request.split()] for request in BEFORE])
        filled.fill(family)
    return servers


def growth(setup: Setup) -> Rows:
    """CPU with many elements or bystanders, and with a tenth as many: servers on core 0."""
    for family, cases in CASES.items():
        yield from drive(setup, {f"{family} {case}": case for case in cases}, partial(start, family), measured)
    if scenes := setup.wanted({f"{family} {name}": case for family, named in SCENES.items() for name, case in named.items()}):
        redis = setup.redis_8()
        yield from drive_apart(setup, scenes, partial(staged, redis)) if redis else [NOT_INSTALLED]
