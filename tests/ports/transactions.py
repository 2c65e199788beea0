"""Random transactions and commands across three shards give Redis's replies, data and keyspace notifications."""

import itertools
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from across_slots import DAY_S, FAMILIES, LATER_MS, OF_ANY_KEY, OF_WHOLE_DATABASES, VALUES, Generator, Request, templates
from harness import wait
from mixes import TAGS
from pipelines import difference
from probe import CLOSED, Frame, Probe, ask, parse
from ways import AT_FOLLOWER, STANDALONE, THREE_SHARDS, Site

STEPS = 40
# Each family of commands has its turn in so many seeds.
GATE_SEEDS = len(FAMILIES)
LONG_SEEDS = 6 * GATE_SEEDS
REDIS = "Redis"
SINGLE_NODE = "single node"
# Set before a seed and again behind it, so a subscriber that has heard of all has heard everything.
ENDS = [f"end{tag}" for tag in TAGS]
READ_WHOLE = {
    "string": ["GET {0}"],
    "list": ["LRANGE {0} 0 -1"],
    "set": ["~SMEMBERS {0}"],
    "zset": ["ZRANGE {0} 0 -1 WITHSCORES"],
    "hash": ["~HGETALL {0}", "HPEXPIRETIME {0} FIELDS 3 a b 1"],
    "stream": ["XRANGE {0} - +", "XINFO GROUPS {0}", "XPENDING {0} G"],
    "ReJSON-RL": ["JSON.GET {0}"],
    "MBbloom--": ["BF.MEXISTS {0} " + " ".join(VALUES["member"][:-1])],
    "none": [],
}
# The command table gives these several keys too. MIGRATE talks to another server, and the others run scripts as EVAL does.
LEFT_OUT = {"MIGRATE", "EVALSHA", "EVALSHA_RO", "FCALL", "FCALL_RO", "SSUBSCRIBE", "SUNSUBSCRIBE", "WATCH"}


class Outcome(NamedTuple):
    replies: list[str]
    data: list[str]
    # By key.
    events: dict[str, list[str]]


def comparable(reply: Frame, is_unordered: bool = False) -> str:
    if isinstance(reply.value, list):
        parts = [comparable(part) for part in reply.value]
        return f"{reply.kind}[{', '.join(sorted(parts) if is_unordered else parts)}]"
    # A deadline, in days. The servers set it at different moments, and a key that changes shards keeps its time to live.
    if reply.kind == ":" and int(reply.value) > time.time() * 1000:
        origin = LATER_MS if int(reply.value) > LATER_MS - DAY_S * 1000 else time.time() * 1000
        return f"day {round((int(reply.value) - origin) / DAY_S / 1000)}"
    return str(reply)


def exchange(probe: Probe, requests: list[Request]) -> list[str]:
    """In one write. Behind EXEC, each of its replies stands beside its request."""
    lines = []
    queued: list[Request] = []
    for request, reply in zip(requests, probe.ask_all([request.words for request in requests])):
        assert reply != CLOSED, f"no reply to {request.words}"
        pairs = [(request, reply)]
        if request.words == ["EXEC"] and isinstance(reply.value, list):
            pairs = [(request, Frame(reply.kind, "")), *zip(queued, reply.value, strict=True)]
        elif request.words == ["MULTI"]:
            queued = []
        elif reply == Frame("+", "QUEUED"):
            queued.append(request)
        lines += [f"{' '.join(request.words)} -> {comparable(reply, request.is_unordered)}" for request, reply in pairs]
    return lines


def converse(client: Probe, other: Probe, steps: Iterable[list[Request]]) -> list[str]:
    replies = []
    requests = itertools.chain.from_iterable(steps)
    for (is_other, is_awaited), group in itertools.groupby(requests, lambda request: (request.is_other, request.is_awaited)):
        batch = list(group)
        if is_awaited:
            wait(f"{batch[0].words} gives 0", lambda words=batch[0].words: client.ask(*words).value == "0")
        else:
            replies += exchange(other if is_other else client, batch)
    return replies


def stored(probe: Probe, keys: list[str]) -> list[str]:
    reads = []
    for key, kind in zip(keys, probe.ask_all([["TYPE", key] for key in keys])):
        texts = ["PFCOUNT {0}"] if key.startswith("counter") else READ_WHOLE[kind.value]
        reads += [Request(text.lstrip("~").format(key).split(), text[0] == "~") for text in ["TYPE {0}", "PEXPIRETIME {0}", *texts]]
    return exchange(probe, [*reads, Request(["KEYS", "*"], True)])


def heard(subscriber: Probe) -> dict[str, list[str]]:
    events = defaultdict(list)
    while not all(end in events for end in ENDS):
        frame = subscriber.frame()
        assert frame != CLOSED, "the subscriber was closed"
        *_, channel, event = frame.plain()
        events[channel.partition(":")[2]].append(event)
    return events


def play(seed: int, database: int, ports: tuple[int, int], peer: str) -> Outcome:
    """The client is at the first port. The other client and the subscriber are at the second."""
    generator = Generator(seed, database, peer == REDIS)
    marks = [["SET", end, 1] for end in ENDS]
    with Probe(ports[0], random.Random(-seed).choice([2, 3])) as client, Probe(ports[1]) as other, Probe(ports[1]) as subscriber:
        setup = client.ask_all([["CONFIG", "SET", "notify-keyspace-events", ""], ["FLUSHALL"], ["SELECT", database], *marks])
        # The second node has applied the setup when it answers a read, so none of that is heard.
        setup += other.ask_all([["SELECT", database], ["MGET", *ENDS], ["CONFIG", "SET", "notify-keyspace-events", "KAn"]])
        setup.append(subscriber.ask("PSUBSCRIBE", f"__keyspace@{database}__:*"))
        assert all(reply.kind != "-" for reply in setup), setup
        replies = converse(client, other, itertools.islice(generator.steps(), STEPS))
        data = stored(other, generator.all_keys())
        # A write removes the keys that have expired, whose notifications might otherwise come too late.
        client.ask("DEL", *generator.all_keys())
        client.ask_all(marks)
        return Outcome(replies, data, heard(subscriber))


def check(way: str, database: int, peer: str, seeds: range, site: Site) -> list[str]:
    cluster = site.cluster(THREE_SHARDS)
    # Redis ends a blocked request only at its next tick.
    site.redis.call("CONFIG", "SET", "hz", 500)
    failures = []
    for seed in seeds:
        ours = play(seed, database, (cluster.ways[way].port, cluster.standalone[2]), peer)
        theirs = play(seed, database, (site.ways[peer].port,) * 2, peer)
        found = difference("replies", ours.replies, theirs.replies) or difference("data", ours.data, theirs.data)
        for key in sorted(ours.events | theirs.events):
            found = found or difference(f"notifications of {key}", ours.events[key], theirs.events[key])
        failures += [f"seed {seed}: {failure}" for failure in found]
    return failures


def takes_several_keys(row: list) -> bool:
    """By a row of COMMAND."""
    specifications = [dict(zip(pairs[::2], pairs[1::2])) for pairs in row[8]]
    searches = [specification["find_keys"] for specification in specifications]
    return len(searches) > 1 or any(kind != "range" or fields[1] != "0" for _, kind, _, fields in searches)


def no_command_is_missing(site: Site) -> list[str]:
    texts = [*FAMILIES.values(), OF_ANY_KEY, OF_WHOLE_DATABASES]
    drawn = {template.lstrip("~").split()[0] for text in texts for template in templates(text)}
    several = {row[0].upper() for row in ask(site.single.port, "COMMAND").plain() if takes_several_keys(row)}
    assert {"RENAME", "MGET", "ZUNION"} <= several
    return [f"no template has {name}" for name in sorted(several - drawn - LEFT_OUT)]


def refusals_name_the_remedy(site: Site) -> list[str]:
    """What only a whole database offers is refused in database 0, also behind a write in a transaction, and nothing is done."""
    generator = Generator(0, 0, True)
    failures = []
    with Probe(site.cluster(THREE_SHARDS).ways[AT_FOLLOWER].port) as probe:
        probe.ask("FLUSHALL")
        for template in templates(OF_WHOLE_DATABASES):
            keys = iter("ab")
            words = [next(keys) if kind == "any" or kind in FAMILIES else generator.words(kind)[0] for kind in template.split()]
            alone, _, _, queued, executed, left = probe.ask_all([words, *parse("MULTI; SET c 1"), words, *parse("EXEC; EXISTS c")])
            refusals = [alone, queued if queued.kind == "-" else executed]
            if not all("CROSSSLOT" in str(reply) and "database" in str(reply) for reply in refusals) or left.value != "0":
                failures.append(f"{words}: {[alone, queued, executed, left]}")
    return failures


def cases(is_long: bool, seed: int, count: int | None) -> dict[str, Callable[[Site], list[str]]]:
    found = {"transactions: no command is missing": no_command_is_missing, "transactions: refusals": refusals_name_the_remedy}
    for way, database, peer in itertools.product(STANDALONE, (0, 1), (REDIS, SINGLE_NODE)):
        if is_long or (way, peer) == (AT_FOLLOWER, REDIS):
            # A numbered database has one shard, and so takes the paths that other tests cover.
            usual = (LONG_SEEDS if is_long else GATE_SEEDS) // (3 if database else 1)
            seeds = range(seed, seed + (count or usual))
            found[f"transactions: {way}, database {database}, beside {peer}"] = partial(check, way, database, peer, seeds)
    return found
