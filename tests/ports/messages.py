"""The messages of transactions and scripts: in their order, once, and also when the commit comes after the client's wait."""

import time

from probe import CLOSED, Probe, ask
from resp import encode
from ways import ALONE, CLUSTER_WRITERS, Site


def script(payloads: str, steps: int = 0) -> str:
    """With many steps it leaves the thread on which it began."""
    calls = "".join(f"redis.call('publish',KEYS[1],'{payload}')" for payload in payloads)
    return f"EVAL redis.call('incr',KEYS[1]){calls}for~i=1,{steps}~do~end 1 @"


def mixed(before: str = "PING", steps: int = 0) -> list[str]:
    return ["MULTI", before, "PUBLISH @ a", script("bc", steps), "PUBLISH @ d", "GET @", script("e"), "PUBLISH @ f", "EXEC"]


TRANSACTION = ["MULTI", "PUBLISH @ abc", "INCR @", "PUBLISH @ def", "EXEC"]
ABORTED = ["WATCH @", "SET @ 1", "DEL @", *TRANSACTION]
LONG = 5_000_000


class Publisher:
    """Has sent all its requests but the last. Its key is also its channel."""

    def __init__(self, site: Site, way: str, name: str, lines: list[str]) -> None:
        self.way = site.ways[way]
        self.key = f"{way}: {name}"
        self.subscriber = Probe(self.way.server.port)
        self.subscriber.ask("SUBSCRIBE", self.key)
        self.probe = Probe(self.way.port)
        *first, self.last = ([word.replace("~", " ").replace("@", self.key) for word in line.split()] for line in lines)
        for words in first:
            self.probe.ask(*words)

    def finish(self) -> None:
        self.probe.send(encode(*self.last))

    def failures(self, expected: str) -> list[str]:
        heard = ""
        self.subscriber.socket.settimeout(10)
        try:
            while len(heard) < len(expected):
                heard += self.subscriber.frame().plain()[2]
        except TimeoutError:
            return [f"{self.key}: heard only {heard!r}"]
        ask(self.way.port, "PUBLISH", self.key, ".")
        heard += self.subscriber.frame().plain()[2]
        return [] if heard == f"{expected}." else [f"{self.key}: heard {heard!r}, not {expected!r}"]


def in_order(site: Site) -> list[str]:
    shapes = {"short scripts": mixed(), "a long script": mixed(steps=LONG), "with SELECT": mixed("SELECT 0")}
    # On a single node it is a question about the server that moves a script to another thread.
    shapes["on another thread"] = mixed("EVAL redis.call('info','server') 0")
    failures = []
    for way in ALONE + CLUSTER_WRITERS:
        for name, lines in shapes.items():
            publisher = Publisher(site, way, name, lines)
            publisher.finish()
            failures += publisher.failures("abcdef")
    return failures


def committed_late(site: Site) -> list[str]:
    shapes = {"transaction": TRANSACTION, "aborted": ABORTED, "closed": TRANSACTION, "script": [script("abcdef")], "both": mixed()}
    aside = Publisher(site, "leader's port", "script over two slots", mixed("EVAL redis.call('get','other') 0"))
    others = [Publisher(site, way, name, lines) for name, lines in shapes.items() for way in CLUSTER_WRITERS]
    with site.hung_disks():
        # A script begins only while no entry is under way.
        aside.finish()
        time.sleep(1)
        for publisher in others:
            publisher.finish()
        for publisher in [aside, *others]:
            if publisher.key.endswith("closed"):
                publisher.probe.close()
        for publisher in [aside, *others]:
            if not publisher.key.endswith("closed"):
                reply = publisher.probe.frame()
                assert reply != CLOSED and reply.value.startswith("UNCERTAIN"), (publisher.key, reply)
    site.settle()
    # This write is behind all of theirs.
    ask(site.standalone[0], "SET", "later", 1)
    stored = [publisher for publisher in [aside, *others] if ask(site.standalone[0], "EXISTS", publisher.key).value == "1"]
    # A script that has yet to leave its leader's thread is given up with its client.
    assert aside in stored and {publisher.way.name for publisher in stored} == set(CLUSTER_WRITERS), "too little has committed late"
    return [failure for publisher in [aside, *others] for failure in publisher.failures("abcdef" if publisher in stored else "")]


CASES = {"in their order": in_order, "committed late": committed_late}
