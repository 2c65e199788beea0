"""What requests keep when they share a round of replication, where random pipelines cannot show it."""

import time

from harness import wait
from probe import Probe, ask, parse
from resp import encode
from ways import AT_FOLLOWER, AT_LEADER, CLUSTER_WRITERS, Site


def send(probe: Probe, text: str) -> None:
    probe.send(b"".join(encode(*words) for words in parse(text)))


def pops_pass_no_waiter(site: Site) -> list[str]:
    for way in map(site.ways.get, ["Redis", *CLUSTER_WRITERS]):
        leader = way.server if way.name == "Redis" else site.nodes[0]
        with Probe(leader.port) as first, Probe(way.port) as second:
            first.ask_all(parse("DEL jobs; DEL done"))
            send(first, "BLPOP jobs 0")
            wait("a client waits", lambda leader=leader: leader.info("clients")["blocked_clients"] == "1")
            send(second, "RPUSH jobs a; BLPOP jobs 0; SET done 1")
            assert first.frame().plain() == ["jobs", "a"], way.name
            assert first.ask("EXISTS", "done").value == "0", way.name
            first.ask("RPUSH", "jobs", "b")
            assert [second.frame().plain() for _ in range(3)] == ["1", ["jobs", "b"], "OK"], way.name
    return []


def elements_go_back(site: Site) -> list[str]:
    probes = {name: Probe(site.ways[name].port) for name in CLUSTER_WRITERS}
    with site.hung_disks():
        for name, probe in probes.items():
            send(probe, f'RPUSH "{name}" a b c; BLPOP "{name}" 0; BLPOP "{name}" 0; SET "popped at {name}" 1')
            probe.close()
        # For longer than a leader takes to tell a sender that its log is slow.
        time.sleep(1.5)
    leader = site.nodes[0]
    site.settle()
    wait("pops have counted", lambda: leader.call("KEYS", "popped at *"))
    for name in (key.removeprefix("popped at ") for key in leader.call("KEYS", "popped at *")):
        wait(f"{name}: the list is whole", lambda name=name: leader.call("LRANGE", name, 0, -1) == ["a", "b", "c"])
    return []


def caching_holds_for_one_request(site: Site) -> list[str]:
    script = """EVAL_RO "return redis.call('get',KEYS[1])" 1"""
    for way in map(site.ways.get, ["Redis", "leader's port", AT_LEADER, AT_FOLLOWER]):
        with Probe(way.port, 3) as cache:
            cache.ask("CLIENT", "TRACKING", "ON", "OPTIN")
            reads = ["GET 0", "GET 1", "MULTI; GET 2; EXEC", "MULTI; GET 3; EXEC", f"{script} 4", f"{script} 5"]
            requests = "".join(f"SET other 1; {'CLIENT CACHING YES;' * (at % 2)} {read};" for at, read in enumerate(reads))
            cache.ask_all(parse(f"{requests} SET other 1"))
            for key in range(len(reads)):
                ask(way.port, "SET", key, 1)
            heard = []
            while "5" not in heard:
                heard += cache.frame().plain()[1]
            assert heard == ["1", "3", "5"], (way.name, heard)
    return []


def a_frozen_follower_hears_each_message_once(site: Site) -> list[str]:
    """When it wakes, the log and the other nodes bring it the same messages."""
    follower = site.nodes[2]
    with Probe(site.standalone[2]) as subscriber, Probe(site.standalone[1]) as publisher:
        subscriber.ask("SUBSCRIBE", "thaw")
        follower.call("DEBUG", "SET-FENCE", 0)
        follower.pause()
        for first in range(0, 30, 3):
            publisher.ask_all(parse("".join(f"SET k 1; PUBLISH thaw {first + number};" for number in range(3))))
        follower.resume()
        assert [subscriber.frame().plain()[2] for _ in range(30)] == list(map(str, range(30)))
        site.settle()
        follower.call("DEBUG", "SET-FENCE", 1)
        publisher.ask("PUBLISH", "thaw", "end")
        assert subscriber.frame().plain()[2] == "end"
    return []


CASES = {
    "pops pass no waiter": pops_pass_no_waiter,
    "a closed client's elements go back": elements_go_back,
    "CLIENT CACHING holds for one request": caching_holds_for_one_request,
    "a frozen follower hears each message once": a_frozen_follower_hears_each_message_once,
}
