"""Random requests of all kinds for one connection. Their replies and effects depend on nothing but their order."""

import random
from collections.abc import Iterator
from typing import NamedTuple

from probe import parse
from replica import sha

CHANNEL = "news"
SHARD_CHANNEL = "{b}news"
# A subscriber pushes to this list when a message asks it to.
FED = "fed{b}"
# With three shards: two slots of the first, and one of each other.
TAGS = ["{b}", "{f}", "{c}", "{a}"]
USER = ["ACL", "SETUSER", "mixes", "reset", "on", ">password", "+@all", "-getset", "~k*", "~fed*", "&*news"]

# `%` stands for the beginning of a key, with a hash tag, and `#` for a number that no other step has.
WRITES = [
    *["SET %s #", "SET %s # NX", "SET %s # GET", "APPEND %s #", "DEL %s", "GETDEL %s", "MSET %s # %t #", "RENAME %s %t"],
    *["INCR %n", "EXPIRE %n 9000", "PERSIST %n", "HSET %h f #", "HINCRBY %h g 1", "ZADD %z # #", "ZPOPMIN %z"],
    *["RPUSH %l #", "LPUSH %l # #", "LPOP %l", "XADD %x 1-* f #", "XREADGROUP GROUP g c COUNT 2 STREAMS %x >"],
    *["LPUSH %x wrong", "SET %s # NOSUCH"],
]
READS = ["GET %s", "GET %n", "MGET %s %t %n", "EXISTS %s %l", "HMGET %h f g", "LRANGE %l 0 5", "ZCARD %z", "XLEN %x", "GET %x"]
READS += ["XREAD COUNT 2 STREAMS %x 0", "XREVRANGE %x + - COUNT 1"]
SCRIPTS = [
    """EVAL "return redis.call('incr',KEYS[1])" 1 %n""",
    """EVAL "return redis.call('set',KEYS[1],redis.call('llen',KEYS[2]),'get')" 2 %s %l""",
    """EVAL "redis.call('incr',KEYS[1]) return redis.error_reply('OWN failure')" 1 %n""",
    """EVAL_RO "return redis.call('mget',KEYS[1],KEYS[2])" 2 %s %n""",
    """EVAL_RO "return redis.call('incr',KEYS[1])" 1 %n""",
    """EVAL "return ARGV[1]" 0 #""",
]
KEYLESS = ["PING", "PING #", "ECHO #", "CLIENT SETNAME name#", "CLIENT GETNAME", "UNWATCH"]
# The last three are refused only to the ACL user.
INVALID = ["NOSUCH #", "GET", "SET %s", "CLIENT NOSUCH", "GETSET %s #", "SET secret% #", "PUBLISH secret #"]
MISPLACED = ["EXEC", "DISCARD", "SELECT 99", "BLPOP %l never", "EVAL return 9 %s", f"EVALSHA {sha('unknown')} 1 %s"]
POPS = ["BLPOP %l 0.005", "BRPOP %none %l 0.005", "BZPOPMIN %z 0.005", "XREADGROUP GROUP g c BLOCK 5 STREAMS %x >"]
POPS += ["XREAD BLOCK 5 STREAMS %x $", "BLPOP %none 0.005"]
SERVED_POPS = ["RPUSH %l #; BLPOP %l 0", "RPUSH %l #; BLMOVE %l %m LEFT RIGHT 0", "ZADD %z # #; BZPOPMAX %z 0"]
SERVED_POPS += ["XADD %x 1-* f #; XREADGROUP GROUP g c BLOCK 0 STREAMS %x >", "XADD %x 1-* f #; XREAD COUNT 1 BLOCK 0 STREAMS %x 0"]
SPLIT = ["MGET %s %s %n", "MSET %s # %t # %s #", "DEL %s %t %s", "EXISTS %s %n %l"]


class Request(NamedTuple):
    words: list[object]
    is_answered: bool


class Mix:
    """A message is `KIND NUMBER [KEY VALUE]...`: these keys of database 0 were set to these rising values before it."""

    def __init__(self, seed: int, shards: int, is_standalone: bool, has_replica: bool, is_upgraded: bool) -> None:
        self.random = random.Random(seed)
        self.is_standalone = is_standalone
        self.is_undivided = is_standalone and shards == 1
        self.spans_slots = self.is_undivided or (is_standalone and is_upgraded)
        self.has_replica = has_replica
        self.tags = TAGS if is_standalone or shards == 1 else TAGS[:2]
        self.databases = [0, 1] if self.spans_slots else [0]
        self.database = 0
        self.number = 0
        self.marks: dict[str, int] = {}

    def setup(self) -> list[list[object]]:
        groups = "".join(f"XGROUP CREATE k{tag}x g 0 MKSTREAM; XGROUP CREATECONSUMER k{tag}x g c;" for tag in self.tags)
        return parse("FLUSHALL; SCRIPT FLUSH;" + "".join(f"SELECT {database}; {groups}" for database in self.databases))

    def ending(self) -> list[Request]:
        """The last event of every sequence that a subscriber hears."""
        text = "SELECT 0;" + "".join(f"SET k{tag}end 1;" for tag in self.tags) + f"SPUBLISH {SHARD_CHANNEL} end; PUBLISH {CHANNEL} end"
        return [Request(words, True) for words in parse(text)]

    def spread(self, text: str) -> str:
        """Gives each key a hash tag of its own."""
        first, *rest = text.split("%")
        return first + "".join(f"k{self.random.choice(self.tags)}{part}" for part in rest)

    def payload(self, kind: str) -> str:
        self.number += 1
        return f"'{kind} {self.number} {' '.join(f'{key} {value}' for key, value in self.marks.items())}'"

    def mark(self, tag: str) -> str:
        if self.database == 0:
            self.marks[f"k{tag}mark"] = self.number
        return f"SET k{tag}mark {self.number}"

    def publishing_script(self) -> str:
        # PUBLISH in a script counts only the leader's subscribers, so its reply is dropped.
        call = self.random.choice(["incr", "get"])
        text = f"redis.call('publish','{CHANNEL}',ARGV[1]) return redis.call('{call}',KEYS[1])"
        return f'EVAL "{text}" 1 %n {self.payload("script")}'

    def message(self) -> str:
        tag = self.random.choice(self.tags)
        write = self.mark(tag) if self.random.random() < 0.7 else ""
        return self.random.choice([
            *[f"{write}; PUBLISH {CHANNEL} {self.payload('plain')}"] * 3,
            f"{write}; SPUBLISH {SHARD_CHANNEL} {self.payload('shard')}",
            f"{write}; {self.publishing_script()}",
            f"MULTI; {write}; PUBLISH {CHANNEL} {self.payload('transaction')}; EXEC",
        ])

    def transaction(self) -> str:
        messages = [f"PUBLISH {CHANNEL} {self.payload('transaction')}", self.publishing_script()]
        kinds = self.random.choice([[WRITES], [READS], [WRITES, READS, SCRIPTS, KEYLESS, POPS, messages], [WRITES, READS, INVALID]])
        body = [self.random.choice(self.random.choice(kinds)) for _ in range(self.random.randrange(5))]
        text = f"MULTI; {';'.join(body)}; {'DISCARD' if self.random.random() < 0.1 else 'EXEC'}"
        is_whole = self.is_undivided or self.database > 0
        may_spread = is_whole or (self.spans_slots and SCRIPTS not in kinds)
        return self.spread(text) if may_spread and self.random.random() < 0.5 else text

    def watched(self) -> str:
        # Without a replica, any delete in its slot counts as a change of an absent key.
        before = self.random.choice(["SET %w #", "DEL %w", ""]) if self.has_replica else "SET %w #"
        between = self.random.choice(["", "GET %w", "INCR %n", "SET %w #", "SET %w #; UNWATCH"])
        return f"{before}; WATCH %w; {between}; {self.transaction()}"

    def select(self) -> str:
        self.database = self.random.choice([0, *self.databases])
        return f"SELECT {self.database}"

    def new_script(self) -> str:
        text = f"return redis.call('incrby',KEYS[1],{self.number})"
        loading = self.random.choice([f'SCRIPT LOAD "{text}"', f'EVAL "{text}" 1 %n'])
        return f"{self.random.choice(['', f'EVALSHA {sha(text)} 1 %n'])}; {loading}; EVALSHA {sha(text)} 1 %n"

    def silenced(self) -> str:
        one, other = (self.random.choice(WRITES + READS + SCRIPTS + INVALID) for _ in range(2))
        if self.random.random() < 0.5:
            return f"CLIENT REPLY SKIP; {one}"
        return f"CLIENT REPLY OFF; {one}; {self.message()}; {other}; CLIENT REPLY ON"

    def fed_pop(self) -> str:
        """It ends only if the message before it goes out while it waits."""
        return f"PUBLISH {CHANNEL} {self.payload('feed')}; BLPOP {FED} 0" if self.database == 0 else ""

    def split(self) -> str:
        text = self.random.choice(SPLIT)
        return self.spread(text) if self.is_standalone else text

    def steps(self) -> Iterator[list[Request]]:
        """Without end. No step leaves a transaction open or the replies off."""
        kinds = [(WRITES, 25), (READS, 12), (SCRIPTS, 8), (KEYLESS, 8), (INVALID + MISPLACED, 5), (POPS, 2), (SERVED_POPS, 4)]
        kinds += [(["DBSIZE", "KEYS %*"], 2), (self.message, 12), (self.transaction, 10), (self.watched, 4), (self.select, 3)]
        kinds += [(self.new_script, 1), (self.silenced, 2), (self.fed_pop, 1), (self.split, 4)]
        while True:
            # A stretch of few kinds makes long batches, which some other kind would end.
            some, weights = zip(*self.random.sample(kinds, self.random.choice([3, 6, len(kinds)])))
            for kind in self.random.choices(some, weights, k=min(20, sum(weights))):
                self.number += 1
                text = kind() if callable(kind) else self.random.choice(kind)
                yield list(with_replies(parse(text.replace("%", "k" + self.random.choice(self.tags)).replace("#", str(self.number)))))


def with_replies(requests: list[list[object]]) -> Iterator[Request]:
    mode = "ON"
    for words in requests:
        is_switch = words[:2] == ["CLIENT", "REPLY"]
        if is_switch:
            mode = words[2]
        yield Request(words, mode == "ON")
        if mode == "SKIP" and not is_switch:
            mode = "ON"
