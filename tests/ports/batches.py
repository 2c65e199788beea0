"""What has arrived together costs each shard a constant number of rounds, and needs no log entry unless it writes.

Each sample is sent many times in one write: behind a SET each time and, unless it writes, also alone. The test counts the entries
that the shards apply, and how often the connection waits. A connection waits for each round trip between nodes that it needs.
"""

import itertools
import re
import ssl
from binascii import crc_hqx
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from fnmatch import fnmatchcase
from functools import cache, partial

from clusters import SLOTS
from harness import HOST, wait
from probe import Probe, parse
from resp import encode, fields
from samples import LUA, SHAPES, Sample, commands, contents
from ways import (
    AT_FOLLOWER,
    AT_LEADER,
    CLUSTER_WRITERS,
    LAYOUTS,
    ONE_SHARD,
    STANDALONE,
    THREE_SHARDS,
    WITHOUT_REPLICA,
    Cluster,
    Site,
    certificate_folder,
    held_shards,
)

# How often a sample is repeated. The limits are the same for both; the gate takes the first.
REPEATS = (24, 60)
MOST_ENTRIES_PER_SHARD = 4
MOST_WAITS = {1: 6, 3: 12}
# Replies are buffered only up to a limit, so each so many bytes may cost another round.
BYTES_PER_ROUND = 64 << 10
WAITS = "total_request_waits"
END = b"the end of the batch"
NOT_SERVED = re.compile(rb"^-(?:CLUSTERDOWN|UNCERTAIN|TRYAGAIN|MOVED) [^\r]*", re.MULTILINE)
ERROR = re.compile(rb"^-[A-Z]{3,} [^\r]*", re.MULTILINE)
USER = ["ACL", "SETUSER", "batches", "reset", "on", ">password", "+@all", "~key:*", "~{b}*", "~[abc]", "&*"]
# A replica redirects WATCH, a write that is only queued, and a read by a command that could write.
REDIRECTED = ("WATCH", "INCR", "SORT", "GEORADIUS", "GEORADIUSBYMEMBER")
# How a connection begins.
CLIENTS = {"plain": "PING", "ACL user": "AUTH batches password", "tracking": "HELLO 3; CLIENT TRACKING ON", "TLS": "PING"}

# The gate sends the shapes by every way with a plain client, and by these.
GATE_SHAPES = {(ONE_SHARD, AT_FOLLOWER, "tracking"), (ONE_SHARD, AT_LEADER, "TLS"), (THREE_SHARDS, AT_LEADER, "ACL user")}
GATE_TABLES = {(ONE_SHARD, AT_FOLLOWER, "plain"), (ONE_SHARD, "leader's port", "plain")}


@cache
def tls_context() -> ssl.SSLContext:
    return ssl.create_default_context(cafile=certificate_folder() / "ca.crt")


@cache
def keys_below(slot: int) -> list[str]:
    keys = (f"key:{number}" for number in itertools.count())
    return list(itertools.islice((key for key in keys if crc_hqx(key.encode(), 0) % SLOTS < slot), max(REPEATS)))


def may_block(sample: Sample) -> bool:
    return any(re.match("B[LRZ](M?POP|MOVE)", words[0]) or "BLOCK" in words for words in sample.requests)


class Meter:
    """Sends samples by one way, and reads the counters over connections of its own."""

    def __init__(self, cluster: Cluster, way: str, client: str) -> None:
        self.cluster = cluster
        self.way = cluster.ways[way]
        self.client = client
        self.writer = Probe(cluster.standalone[0])
        self.node = Probe(self.way.server.port)
        self.leaders = [Probe(node.port) for node in cluster.nodes[: cluster.shards]]
        # Only the standalone port takes the keys of all shards.
        self.keys = keys_below(SLOTS if way in STANDALONE else SLOTS // cluster.shards)
        self.contents = [["FLUSHALL"], *contents(max(REPEATS))]
        self.is_changed = True
        assert (way == WITHOUT_REPLICA) == (len(held_shards(self.way.server)) < cluster.shards), "replicas have moved"
        self.way.server.call(*USER)

    def close(self) -> None:
        for probe in (self.writer, self.node, *self.leaders):
            probe.close()

    def exempt(self) -> set[str]:
        with Probe(self.way.port) as probe:
            reply = probe.ask("DEBUG", "UNBATCHED")
        return {name.upper().replace("|", " ") for name, reason in reply.pairs().items() if reason.value}

    def stats(self) -> dict[str, str]:
        return fields(self.node.ask("INFO", "stats").value)

    def applied(self, nodes: list[Probe]) -> list[int]:
        """Each shard's highest applied index. INFO's offset would lag behind the replies."""
        views = [sorted(node.ask("INVALIDATIONS", "STATUS").pairs().items()) for node in nodes]
        return [max(int(log.pairs()["head"].value) for _, log in shard) for shard in zip(*views)]

    def prepare(self, sample: Sample) -> None:
        requests = (self.contents if self.is_changed else []) + (LUA if re.match("EVAL|FCALL|FUNCTION|SCRIPT", sample.name) else [])
        errors = [reply for reply in self.writer.ask_all(requests) if reply.kind == "-"]
        assert not errors, errors
        self.is_changed = sample.kind == "write"
        if self.way.name not in CLUSTER_WRITERS:
            wait("the replica has the keys", lambda: self.applied([self.node]) == self.applied(self.leaders))

    def connect(self, sample: Sample) -> Probe:
        probe = Probe(self.cluster.tls[self.way.port] if self.client == "TLS" else self.way.port)
        if self.client == "TLS":
            probe.reader.close()
            probe.socket = tls_context().wrap_socket(probe.socket, server_hostname=HOST)
            probe.reader = probe.socket.makefile("rb")
        # In RESP2 a subscriber may send no SET.
        protocol = "HELLO 3" if "SUBSCRIBE" in sample.name else ""
        mode = "" if self.way.name in CLUSTER_WRITERS else "READONLY"
        replies = probe.ask_all(parse(f"{CLIENTS[self.client]}; {protocol}; {mode}"))
        assert all(reply.kind != "-" for reply in replies), replies
        return probe

    def excess(self, sample: Sample, with_writes: bool, repeats: int) -> str | None:
        self.prepare(sample)
        own = b"".join(encode(*words) for words in sample.requests)
        # No request for another shard can go ahead of one that may have to wait.
        keys = keys_below(SLOTS // self.cluster.shards) if may_block(sample) else self.keys
        batch = b"".join(encode("SET", key, 1) + own if with_writes else own for key in keys[:repeats])
        with self.connect(sample) as probe:
            applied = self.applied(self.leaders)
            waited = int(self.stats().get(WAITS, 0))
            probe.send(batch + encode("ECHO", END))
            replies = bytearray()
            with suppress(ConnectionResetError):
                while END not in replies and (more := probe.reader.read1(1 << 20)):
                    replies += more
            waits = int(self.stats().get(WAITS, 0)) - waited
            entries = max(after - before for before, after in zip(applied, self.applied(self.leaders)))
        if END not in replies and sample.name != "QUIT":
            return "the connection was closed"
        if refusal := NOT_SERVED.search(replies):
            return refusal[0].decode()
        # A request may succeed only once, as XGROUP CREATE does.
        if len(errors := ERROR.findall(replies)) >= repeats and not sample.is_refused:
            return f"the sample fails: {errors[0].decode()}"
        if with_writes and not entries:
            return "the writes' entries were not counted"
        spare = len(replies) // BYTES_PER_ROUND
        most_entries = MOST_ENTRIES_PER_SHARD + spare if with_writes or self.logs_reply(sample) else 0
        if entries > most_entries or waits > MOST_WAITS[self.cluster.shards] + spare:
            return f"{entries} entries, {waits} waits"
        return None

    def logs_reply(self, sample: Sample) -> bool:
        """A tracking client's read-only script needs a place among the entries: see docs/reference/standalone.md."""
        return self.client == "tracking" and self.way.name in (AT_LEADER, AT_FOLLOWER) and bool(re.match("(EVAL|EVALSHA|FCALL)_RO", sample.name))

    def modes(self, sample: Sample) -> Iterator[bool]:
        """Whether SETs stand between the sample's requests, for each batch that this way is held to."""
        if sample.needs and self.way.name not in STANDALONE or sample.needs == "one shard" and self.cluster.shards > 1:
            return
        # A node without a replica waits for the leader at each change from reads to writes.
        if self.way.name in CLUSTER_WRITERS and not (self.way.name == WITHOUT_REPLICA and sample.kind == "read"):
            yield True
        is_redirected = self.way.name not in CLUSTER_WRITERS and any(words[0] in REDIRECTED for words in sample.requests)
        takes_ticket = self.way.name == WITHOUT_REPLICA and may_block(sample)
        if sample.kind in ("read", "keyless") and not is_redirected and not takes_ticket:
            yield False


def check(layout: str, way: str, client: str, has_table: bool, patterns: list[str], sizes: tuple[int, ...], site: Site) -> list[str]:
    with closing(Meter(site.cluster(layout), way, client)) as meter:
        failures = [] if WAITS in meter.stats() else [f"INFO stats has no {WAITS}"]
        exempt = meter.exempt()
        rows = [sample for sample in commands(meter.way.port) if sample.name not in exempt] if has_table else []
        chosen = [sample for sample in SHAPES + rows if any(fnmatchcase(sample.name.lower(), pattern) for pattern in patterns)]
        for sample in chosen:
            if sample.requests is None:
                failures.append(f"{sample.name} has neither a request in tests/ports/samples.py nor a reason in its row")
                continue
            for with_writes in meter.modes(sample):
                for repeats in sizes:
                    try:
                        excess = meter.excess(sample, with_writes, repeats)
                    except (OSError, AssertionError) as error:
                        return [*failures, f"{sample.name} has ended the walk: {error!r}"]
                    if excess:
                        failures.append(f"{repeats} x [{'SET, ' * with_writes}{sample.name}]: {excess}")
                        break
    return failures if chosen else [f"no sample matches {patterns}, or its row is exempt"]


def cases(is_long: bool, names: list[str] | None) -> dict[str, Callable[[Site], list[str]]]:
    patterns = [name.lower().replace("|", " ") for name in names or ["*"]]
    found = {}
    for cell in itertools.product(LAYOUTS, [*CLUSTER_WRITERS, "replica port"], CLIENTS):
        client = cell[2]
        if is_long or client == "plain" or cell in GATE_SHAPES:
            has_table = is_long or bool(names) or cell in GATE_TABLES
            sizes = REPEATS if is_long and client == "plain" else REPEATS[:1]
            found[f"batches: {', '.join(cell)}"] = partial(check, *cell, has_table, patterns, sizes)
    return found
