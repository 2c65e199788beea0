"""Closes a client at each obstacle, on each way in, and at a Redis where that has the obstacle.

A client sends a request that meets the obstacle, and a pipeline behind it. Either all of that runs, or nothing.
"""

import itertools
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import NamedTuple

from harness import wait
from probe import CLOSED, Probe, ask
from resp import encode
from ways import ALONE, CLUSTER_WRITERS, READERS, STANDALONE, Site, Way

MEGABYTE = 1 << 20
NUMBERS = itertools.count()
# The end of the last one's input is behind more requests than a socket holds.
CLOSES, STOPS_SENDING, CLOSES_FAR_BEHIND = "closes", "stops sending", "closes behind a long pipeline"


class Sender:
    """Its writes append to a key of its own. Its last request kills another connection, which works at every port."""

    def __init__(self, way: Way, ending: str) -> None:
        self.way = way
        self.ending = ending
        self.key = f"{{k}}{next(NUMBERS)}"
        self.victim = Probe(way.port)
        self.victim_id = self.victim.ask("CLIENT", "ID").value
        self.probe = Probe(way.port)
        self.id = self.probe.ask("CLIENT", "ID").value
        # WAIT needs a write to wait for.
        self.probe.ask("SET", "{k}probe", 1)

    def pipeline(self, first: str) -> list[bytes]:
        lines = [first, "PUBLISH news 1", "MULTI", "APPEND @ b", "EXEC", "SELECT 0", "GET @", "RPUSH @list x", "BLPOP @list 0"]
        lines += ["EVAL redis.call('append',KEYS[1],'c') 1 @", *["SET @other 1"] * 1500 * (self.ending == STOPS_SENDING), "APPEND @ d"]
        requests = [encode(*line.replace("@", self.key).split()) for line in lines]
        requests += [encode("SET", "{k}padding", "x" * 1000)] * 500 * (self.ending == CLOSES_FAR_BEHIND)
        return [*requests, encode("CLIENT", "KILL", "ID", self.victim_id)]

    def send(self, first: str) -> None:
        # The end of a short input then arrives with its requests.
        self.probe.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        self.requests = self.pipeline(first)
        self.probe.send(b"".join(self.requests))
        if self.ending == STOPS_SENDING:
            self.probe.socket.shutdown(socket.SHUT_WR)
        else:
            self.probe.close()

    def is_listed(self, client: str) -> bool:
        # The standalone port would ask the other nodes.
        port = self.way.server.port if self.way.name in STANDALONE else self.way.port
        return f"id={client} " in ask(port, "CLIENT", "LIST").value

    def is_freed(self) -> bool:
        return not self.is_listed(self.id)

    def failures(self, runs: bool) -> Iterator[str]:
        # Whatever the node still had to forward has gone before this write.
        wait("the node takes writes", lambda: ask(self.way.keys_port, "SET", "{k}probe", 1).value == "OK")
        found = {
            "value": ask(self.way.keys_port, "GETRANGE", self.key, 0, 9).value,
            "keys": ask(self.way.keys_port, "EXISTS", self.key, f"{self.key}list").value,
            "killed": not self.is_listed(self.victim_id),
        }
        writes = runs and self.way.name not in READERS
        expected = {"value": "abcd" * writes, "keys": str(int(writes)), "killed": runs}
        if self.ending == STOPS_SENDING:
            found["replies"] = len(list(iter(self.probe.frame, CLOSED)))
            expected["replies"] = len(self.requests) * runs
        if found != expected:
            yield f"{self.way.name}, a client that {self.ending}: {found}, not {expected}"


@contextmanager
def long_scripts(site: Site) -> Iterator[None]:
    for server in site.servers():
        server.call("CONFIG", "SET", "busy-reply-threshold", 60_000)
    probes = [Probe(server.port) for server in (site.redis, site.single, site.nodes[0])]
    for probe in probes:
        probe.send(encode("EVAL", "redis.call('set', KEYS[1], 1) for i = 1, 1e8 do end", 1, "{k}slow"))
    time.sleep(0.2)
    yield
    replies = [probe.frame().value for probe in probes]
    assert replies == [None] * 3, replies


@contextmanager
def slow_log(site: Site) -> Iterator[None]:
    """For longer than a leader takes to tell a sender how things stand."""
    with ExitStack() as stack:
        stack.enter_context(site.hung_disks())
        threading.Timer(1.5, stack.close).start()
        yield
    site.settle()


@contextmanager
def pause(site: Site) -> Iterator[None]:
    for server in site.servers():
        server.call("CLIENT", "PAUSE", 600_000, "WRITE")
    try:
        yield
    finally:
        for server in site.servers():
            server.call("CLIENT", "UNPAUSE")


@contextmanager
def silent_leader(site: Site, is_noticed: bool = False) -> Iterator[None]:
    """The leader never reads what it is sent, and no other can be elected. Clients that stay have their writes sent again."""
    leader, follower, other, empty = site.nodes
    for node in (follower, empty):
        # Neither of these is to end a connection before the rule does.
        node.call("DEBUG", "SET-FENCE", 0)
        node.call("CONFIG", "SET", "cluster-park-timeout", 60_000)
    other.kill()
    leader.pause()
    if is_noticed:
        wait("the leader is given up", lambda: all(node.call("CLUSTER", "NODES").count("master,fail") == 2 for node in (follower, empty)))
    staying = [Probe(site.standalone[node]) for node in (1, 3)]
    for probe in staying:
        probe.send(encode("INCR", f"stays{next(NUMBERS)}"))
    try:
        yield
    finally:
        leader.restart()
        other.launch()
    assert [probe.frame().value for probe in staying] == ["1", "1"]
    for node in (follower, empty):
        node.call("CONFIG", "SET", "cluster-park-timeout", other.call("CONFIG", "GET", "cluster-park-timeout")[1])
    site.settle()


@contextmanager
def room_taken(site: Site) -> Iterator[None]:
    """Writes that wait for the disks have been promised all the memory."""
    ask(site.standalone[0], "CONFIG", "SET", "maxmemory", 20 * MEGABYTE)
    holders = [Probe(port) for port in site.standalone[:2]]
    with site.hung_disks():
        for holder in holders:
            holder.send(encode("SETRANGE", "large", 21 * MEGABYTE, "x"))
        time.sleep(0.3)
        yield
    ask(site.standalone[0], "CONFIG", "SET", "maxmemory", 0)
    for holder in holders:
        holder.frame()
    site.settle()


@contextmanager
def full_cache(site: Site) -> Iterator[None]:
    """A large filter has to wait for very many evictions."""
    site.single.call("EVAL", "for n = 1, 1500000 do redis.call('set', n, n) end", 0)
    site.single.call("CONFIG", "SET", "maxmemory", site.single.info("memory")["used_memory"], "maxmemory-policy", "allkeys-lru")
    yield
    site.single.call("CONFIG", "SET", "maxmemory", 0)


class Case(NamedTuple):
    obstacle: Callable[[Site], AbstractContextManager[object]]
    ways: list[str]
    runs: bool
    first: str = "APPEND @ a"
    endings: tuple[str, ...] = (CLOSES, STOPS_SENDING)

    def __call__(self, site: Site) -> list[str]:
        senders = [Sender(site.ways[way], ending) for way in self.ways for ending in self.endings]
        with self.obstacle(site):
            for sender in senders:
                sender.send(self.first)
            for sender in senders:
                wait(f"{sender.way.name} frees a client that {sender.ending}", sender.is_freed, timeout=30)
        return [failure for sender in senders for failure in sender.failures(self.runs)]


WRITERS = ALONE + CLUSTER_WRITERS
ALL_ENDINGS = (CLOSES, STOPS_SENDING, CLOSES_FAR_BEHIND)
CASES = {
    "no obstacle": Case(nullcontext, WRITERS + READERS, runs=True),
    "another client's script": Case(long_scripts, WRITERS, runs=True),
    "a slow log": Case(slow_log, CLUSTER_WRITERS, runs=True, endings=(STOPS_SENDING,)),
    "a pause": Case(pause, WRITERS, runs=False, endings=ALL_ENDINGS),
    "a paused message": Case(pause, WRITERS + READERS, runs=False, first="PUBLISH news 0"),
    "a blocked pop": Case(nullcontext, WRITERS, runs=False, first="BLPOP @ 0"),
    "a blocked WAIT": Case(nullcontext, ["Redis", *CLUSTER_WRITERS], runs=False, first="WAIT 9 0", endings=(CLOSES,)),
    "a resend": Case(silent_leader, STANDALONE[1:], runs=False, endings=ALL_ENDINGS),
    "a missing leader": Case(lambda site: silent_leader(site, is_noticed=True), READERS + STANDALONE[1:], runs=False, endings=ALL_ENDINGS),
    "a read without a leader": Case(silent_leader, STANDALONE[1:], runs=False, first="GET @", endings=ALL_ENDINGS),
    "a lack of room": Case(room_taken, CLUSTER_WRITERS, runs=False, first="SETRANGE @ 1000000 a"),
    "a full cache": Case(full_cache, ["single node"], runs=False, first="BF.RESERVE @ 0.01 36000000", endings=(CLOSES,)),
}
