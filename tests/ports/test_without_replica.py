"""Every command gives a tracking client the same replies and invalidations at a node with all replicas and at one that lacks some."""

import re
from contextlib import closing

import pytest

from probe import Frame, Probe, parse
from samples import LUA, SHAPES, Sample, commands, contents
from ways import AT_LEADER, WITHOUT_REPLICA, Cluster

# These describe the node, the connection, the moment or a random choice, so only the type of the reply is compared.
INDIVIDUAL = re.compile(
    r"CLIENT (ID|INFO|LIST)|(SLOW|COMMAND)LOG (GET|LEN)|INFO|ROLE|MEMORY (DOCTOR|STATS)|KEYSTATS .*|INVALIDATIONS STATUS|LATENCY .*"
    r"|TIME|LASTSAVE|VERSION|.*XADD|ACL GENPASS|.*RAND.*|SPOP"
)
# These end or change the connection, or act on the node.
LEFT_OUT = re.compile("QUIT|RESET|SHUTDOWN|SYNC|PSYNC|MONITOR|.*SUBSCRIBE|CLIENT (KILL|PAUSE|REPLY|TRACKING)|HELLO|CLUSTER .*")
# A write is answered behind the invalidations of all earlier ones in its shard.
BARRIER = parse("DEL {a}barrier; DEL {b}barrier; DEL {c}barrier; PING")


def exchange(probe: Probe, requests: list[list[object]], told: set[str]) -> list[Frame]:
    replies = []
    for words in requests:
        reply = probe.ask(*words)
        while reply.kind == ">":
            told.update(reply.value[1].plain() or ["everything"])
            reply = probe.frame()
        replies.append(reply)
    return replies


def observe(cluster: Cluster, way: str, sample: Sample) -> tuple[object, set[str]]:
    """A sample's replies, and what its client is told when all keys are deleted afterwards."""
    told: set[str] = set()
    with Probe(cluster.standalone[1]) as writer, Probe(cluster.ways[way].port, 3) as probe:
        writer.ask_all([["FLUSHALL"], *contents(2), *LUA])
        probe.ask("CLIENT", "TRACKING", "ON")
        replies = exchange(probe, sample.requests, told)
        writer.ask("DEL", "{b}none", *writer.ask("KEYS", "*").plain())
        exchange(probe, BARRIER, told)
    return [reply.kind for reply in replies] if INDIVIDUAL.fullmatch(sample.name) else replies, told


@pytest.mark.long
@pytest.mark.parametrize("shards", [1, 3])
def test_a_client_cannot_tell(shards):
    with closing(Cluster(shards)) as cluster:
        for port in cluster.standalone:
            with Probe(port) as probe:
                probe.ask("CONFIG", "SET", "replica-max-staleness", 60_000)
        differences = []
        for sample in SHAPES + commands(cluster.standalone[0]):
            if sample.requests and not LEFT_OUT.fullmatch(sample.name):
                seen = [observe(cluster, way, sample) for way in (AT_LEADER, WITHOUT_REPLICA)]
                if seen[0] != seen[1]:
                    differences.append(f"{sample.name}:\n  {seen[0]!r:.300}\n  {seen[1]!r:.300}")
        assert not differences, "\n".join(differences)
