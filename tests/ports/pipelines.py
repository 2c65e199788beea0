"""Random pipelines give Redis's replies and data, and its order of messages and writes, also through failovers.

A connection writes its requests in random pieces, while earlier ones are under way. Redis then gets the same requests.
The seed fixes the requests, but not which of them arrive together.
"""

import itertools
import random
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import NamedTuple

from harness import wait
from mixes import CHANNEL, FED, SHARD_CHANNEL, USER, Mix, Request
from probe import CLOSED, Frame, Probe, ask, error_class, parse
from resp import encode, fields
from ways import AT_FOLLOWER, CLUSTER_WRITERS, LAYOUTS, ONE_SHARD, STANDALONE, THREE_SHARDS, WITHOUT_REPLICA, Cluster, Site

STEPS = 250
GATE_SEEDS = 2
LONG_SEEDS = 16
MOST_UNANSWERED = 200
NOTIFICATION = "__keyspace@"
READ_WHOLE = {"string": "GET {0}", "list": "LRANGE {0} 0 -1", "hash": "HMGET {0} f g", "zset": "ZRANGE {0} 0 -1 WITHSCORES"}
READ_WHOLE["stream"] = "XRANGE {0} - +; XPENDING {0} g"

# A channel and a payload.
Event = tuple[str, str]
Fault = Callable[[Cluster], None]


class Outcome(NamedTuple):
    requests: list[Request]
    replies: list[str]
    data: list[str]
    # By subscriber.
    events: list[list[Event]]
    failures: list[str]


class Subscriber:
    """On each message it reads, at its own node, the keys that were written before that."""

    def __init__(self, port: int, tags: list[str], feeds: bool) -> None:
        """It hears the keyspace notifications of `tags`."""
        self.probe = Probe(port)
        self.reader = Probe(port)
        self.feeds = feeds
        self.ends = 2 + len(tags)
        self.events: list[Event] = []
        patterns = [["PSUBSCRIBE", f"{NOTIFICATION}*__:k{tag}*"] for tag in tags]
        replies = self.probe.ask_all([["SUBSCRIBE", CHANNEL], ["SSUBSCRIBE", SHARD_CHANNEL], *patterns])
        assert all(reply.kind == "*" for reply in replies), replies

    def listen(self) -> list[str]:
        stale = []
        while self.ends:
            frame = self.probe.frame()
            assert frame != CLOSED, f"a subscriber was closed after {self.events[-3:]}"
            *_, channel, payload = frame.plain()
            self.events.append((channel, payload))
            if payload == "end" or channel.endswith("}end"):
                self.ends -= 1
            elif not channel.startswith(NOTIFICATION):
                kind, number, *marks = payload.split()
                values = self.reader.ask_all([["GET", key] for key in marks[::2]])
                if any(int(value.value or 0) < int(least) for value, least in zip(values, marks[1::2])):
                    stale.append(f"on the message {payload!r} a subscriber reads {values}")
                if kind == "feed" and self.feeds:
                    self.reader.ask("RPUSH", FED, number)
        # After a mere close, the next seed's PUBLISH might still count this subscriber.
        last = self.probe.ask("RESET")
        return stale[:1] + ([] if last.value == "RESET" else [f"a subscriber hears {last} after the end"])

    def close(self) -> None:
        with suppress(OSError):
            self.probe.socket.shutdown(socket.SHUT_RDWR)
        self.probe.close()
        self.reader.close()


def comparable(reply: Frame) -> str:
    if isinstance(reply.value, list):
        return f"{reply.kind}[{', '.join(map(comparable, reply.value))}]"
    return error_class(reply) if reply.kind == "-" else str(reply)


def converse(probe: Probe, steps: Iterable[list[Request]], pace: random.Random | None) -> tuple[list[Request], list[str]]:
    """Without a `pace` nothing is cut or delayed."""
    probe.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sent: list[Request] = []
    replies: list[str] = []
    unanswered: deque[str] = deque()

    def receive(leaving: int) -> None:
        while len(unanswered) > leaving:
            line = unanswered.popleft()
            reply = CLOSED
            with suppress(TimeoutError):
                reply = probe.frame()
            assert reply != CLOSED, f"no reply to {line}, after {replies[-8:]}"
            if line.startswith("KEYS") and reply.kind == "*":
                reply.value.sort()
            replies.append(f"{line} -> {comparable(reply)}")

    requests = itertools.chain.from_iterable(steps)
    while burst := list(itertools.islice(requests, pace.choice([1, 3, 10, 40]) if pace else MOST_UNANSWERED)):
        raw = b"".join(encode(*request.words) for request in burst)
        cuts = sorted(pace.sample(range(len(raw)), pace.randrange(3))) if pace else []
        for start, end in itertools.pairwise([0, *cuts, len(raw)]):
            probe.send(raw[start:end])
            time.sleep(pace.choice([0, 0, 0.0002, 0.001]) if pace else 0)
        sent += burst
        unanswered.extend(" ".join(request.words) for request in burst if request.is_answered)
        # A sender that is far ahead would have all its pieces read at once.
        receive(pace.choice([0, 10, MOST_UNANSWERED, MOST_UNANSWERED]) if pace else 0)
    receive(0)
    return sent, replies


def stored(port: int, databases: list[int]) -> list[str]:
    found = []
    with Probe(port) as probe:
        for database in databases:
            probe.ask("SELECT", database)
            keys = sorted(probe.ask("KEYS", "*").plain())
            kinds = probe.ask_all([["TYPE", key] for key in keys])
            reads = parse(";".join(READ_WHOLE[kind.value].format(key) + f"; PERSIST {key}" for key, kind in zip(keys, kinds)))
            found += [f"{database}: {words} -> {reply}" for words, reply in zip(reads, probe.ask_all(reads))]
    return found


def play(seed: int, mix: Mix, port: int, listeners: list[int], steps: Iterable[list[Request]], pace: random.Random | None) -> Outcome:
    """The first subscriber is at the client's node. The seed's bits choose what may change a request's path through the server."""
    is_notifying = seed & 1
    login = ["AUTH", "mixes", "password"] if (seed ^ seed >> 1) & 1 else []
    protocol = 3 if (seed ^ seed >> 2) & 1 else 2
    with Probe(listeners[0]) as probe:
        replies = probe.ask_all([USER, ["CONFIG", "SET", "notify-keyspace-events", "KA" if is_notifying else ""], *mix.setup()])
        assert all(reply.kind != "-" for reply in replies), replies
    with ThreadPoolExecutor() as pool, Probe(port) as probe, ExitStack() as stack:
        subscribers = []
        for at, listener in enumerate(listeners):
            # The node has applied the setup when it answers a read, so none of that is heard.
            ask(listener, "MGET", *mix.tags)
            tags = mix.tags if is_notifying and (at or mix.has_replica) else []
            subscribers.append(stack.enter_context(closing(Subscriber(listener, tags, feeds=at == len(listeners) - 1))))
        listening = [pool.submit(subscriber.listen) for subscriber in subscribers]
        assert probe.ask("HELLO", protocol, *login).kind != "-"
        try:
            requests, replies = converse(probe, steps, pace)
        finally:
            # A subscriber that has failed feeds no pop, so its error explains a missing reply.
            for each in listening:
                if each.done():
                    each.result()
        failures = [failure for each in listening for failure in each.result()]
    return Outcome(requests, replies, stored(listeners[0], mix.databases), [subscriber.events for subscriber in subscribers], failures)


def difference(what: str, ours: list, theirs: list) -> list[str]:
    for at, (one, other) in enumerate(itertools.zip_longest(ours, theirs)):
        if one != other:
            before = "".join(f"\n             {each!s:.200}" for each in ours[max(0, at - 8) : at])
            return [f"{what} differ at {at}:{before}\n    slotcast {one!s:.400}\n    Redis    {other!s:.400}"]
    return []


def sequences(events: list[Event], parts: list[str]) -> dict[str, list[Event]]:
    """The parts of what a subscriber hears that keep Redis's order."""
    found = {"messages": [event for event in events if not event[0].startswith(NOTIFICATION)]}
    for part in parts:
        found[f"notifications of *{part}*"] = [event for event in events if part in event[0]]
    return found


def writes_before(events: list[Event]) -> dict[str, int]:
    """For each PUBLISH outside transactions and scripts, how many notifications came before it."""
    counts = itertools.accumulate(int(channel.startswith(NOTIFICATION)) for channel, _ in events)
    return {payload: count for (_, payload), count in zip(events, counts) if payload.startswith(("plain", "feed"))}


def compare(site: Site, cluster: Cluster, name: str, seed: int, fault: Fault | None) -> list[str]:
    way = cluster.ways[name]
    mix = Mix(seed, cluster.shards, name in STANDALONE, name != WITHOUT_REPLICA, cluster.is_upgraded)

    def steps() -> Iterator[list[Request]]:
        endless = mix.steps()
        yield from itertools.islice(endless, STEPS // 2)
        if fault:
            running = pool.submit(fault, cluster)
            while not running.done():
                yield next(endless)
            running.result()
        yield from itertools.islice(endless, STEPS // 2)
        yield mix.ending()

    with ThreadPoolExecutor() as pool:
        ours = play(seed, mix, way.port, [way.keys_port, cluster.standalone[2]], steps(), random.Random(seed))
    # At the cluster port PUBLISH counts only the subscriber of its own node.
    theirs = play(seed, mix, site.redis.port, [site.redis.port] * (2 if mix.is_standalone else 1), [ours.requests], None)
    failures = ours.failures + theirs.failures + difference("replies", ours.replies, theirs.replies)
    failures += difference("data", ours.data, theirs.data)
    parts = [*(f"@0__:k{tag}" for tag in mix.tags), "@1__:k"] if cluster.shards > 1 else ["__:k"]
    for place, heard, expected in zip(("the same node", "another node"), ours.events, itertools.cycle(theirs.events)):
        for (what, one), other in zip(sequences(heard, parts).items(), sequences(expected, parts).values()):
            failures += difference(f"{what} at {place}", one, other)
        # A notification may come late, but with one shard never early. The cluster port does not wait for other nodes' subscribers.
        if cluster.shards == 1 and (mix.is_standalone or place == "the same node"):
            most = writes_before(expected)
            overtaken = [payload for payload, count in writes_before(heard).items() if count > most.get(payload, count)]
            failures += [f"at {place} a later write overtakes the message {payload!r}" for payload in overtaken[:1]]
    return failures


def kill(cluster: Cluster) -> None:
    """The leader dies, comes back, and gets its shard again."""
    leader, follower, *_ = cluster.nodes
    leader.kill()
    wait("another node leads", lambda: min(follower.call("CLUSTER", "SLOTS"))[2][1] != leader.port)
    leader.launch()
    cluster.settle()


def hand_over(cluster: Cluster) -> None:
    """Each node leads all shards in turn."""
    for node in reversed(cluster.nodes[:3]):
        node.call("CLUSTER", "FAILOVER")
        cluster.settle([node])


def check(layout: str, way: str, seeds: range, fault: Fault | None, site: Site) -> list[str]:
    # Redis ends a blocked request only at its next tick.
    site.redis.call("CONFIG", "SET", "hz", 500)
    for seed in seeds:
        try:
            failures = compare(site, site.cluster(layout), way, seed, fault)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error!r}") from error
        if failures:
            return [f"seed {seed}: {failure}" for failure in failures]
        # CLUSTER FAILOVER cannot give the shards back to three nodes.
        if fault is hand_over and layout == THREE_SHARDS:
            site.close_divided()
    return []


def check_in_upgrade(shards: int, seeds: range, site: Site) -> list[str]:
    """Version 7 knows no mixed batches."""
    site.redis.call("CONFIG", "SET", "hz", 500)
    with closing(Cluster(shards, first_version=7)) as cluster:
        assert fields(cluster.nodes[1].call("CLUSTER", "INFO"))["cluster_version"] == "7"
        runs = itertools.product((AT_FOLLOWER, WITHOUT_REPLICA), seeds)
        return [f"{way}, seed {seed}: {failure}" for way, seed in runs for failure in compare(site, cluster, way, seed, None)]


FAULTS = {"leader's death": kill, "CLUSTER FAILOVER": hand_over}
GATE_FAULTS = {(ONE_SHARD, AT_FOLLOWER, "leader's death"), (THREE_SHARDS, AT_FOLLOWER, "CLUSTER FAILOVER")}


def cases(is_long: bool, seed: int, count: int | None) -> dict[str, Callable[[Site], list[str]]]:
    seeds = range(seed, seed + (count or (LONG_SEEDS if is_long else GATE_SEEDS)))
    found = {}
    for layout, way in itertools.product(LAYOUTS, CLUSTER_WRITERS):
        found[f"pipelines: {layout}, {way}, no fault"] = partial(check, layout, way, seeds, None)
    seeds = seeds[: count or (2 if is_long else 1)]
    for layout, shards in zip(LAYOUTS, (1, 3) if is_long else (1,)):
        found[f"pipelines: {layout}, in an upgrade"] = partial(check_in_upgrade, shards, seeds)
    for name, layout, way in itertools.product(FAULTS, LAYOUTS, (AT_FOLLOWER, WITHOUT_REPLICA)):
        if is_long or (layout, way, name) in GATE_FAULTS:
            found[f"pipelines: {layout}, {way}, {name}"] = partial(check, layout, way, seeds, FAULTS[name])
    return found
