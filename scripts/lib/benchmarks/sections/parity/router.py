"""Batches of requests for a single server or for a cluster, whose shards then work at the same time."""

import binascii
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence

from benchmarks.targets import Target, ask
from clusters import SLOTS
from resp import ReplyError

from .pipeline import Pipeline

# A round trip through the log for less would bound the rate. Only requests with short replies may be sent in such batches.
BATCH_BYTES = 2 * 2**20
REDIRECTS = ("MOVED", "TRYAGAIN", "CLUSTERDOWN")
ATTEMPTS = 20
PAUSE_S = 0.5

# What decides the slot, a key or its hash tag, and the request.
Routed = tuple[bytes, bytes]


class Router:
    """After a change of leader it sends a whole batch again, so requests must bear being repeated."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.ports = [target.port] * SLOTS
        self.pipelines: dict[int, Pipeline] = {}
        self.find_leaders()

    def close(self) -> None:
        while self.pipelines:
            self.pipelines.popitem()[1].close()

    def find_leaders(self) -> None:
        if self.target.clustered:
            for first, last, leader, *_ in ask(self.target.port, "CLUSTER", "SLOTS"):
                self.ports[first:last + 1] = [leader[1]] * (last + 1 - first)

    def execute(self, requests: Iterable[Routed]) -> None:
        batch, size = [], 0
        for request in requests:
            batch.append(request)
            size += len(request[1])
            if size >= BATCH_BYTES:
                self.deliver(batch)
                batch, size = [], 0
        self.deliver(batch)

    def deliver(self, batch: Sequence[Routed]) -> None:
        for attempt in range(1, ATTEMPTS + 1):
            try:
                self.exchange(batch)
                return
            except ReplyError as error:
                if attempt == ATTEMPTS or not str(error).startswith(REDIRECTS):
                    raise
            self.target.notes.append(f"{self.target.name}: a shard changed its leader, and requests were sent again")
            # Other connections still have replies under way.
            self.close()
            time.sleep(PAUSE_S)
            self.find_leaders()

    def exchange(self, batch: Sequence[Routed]) -> None:
        by_port = defaultdict(list)
        for tag, request in batch:
            by_port[self.ports[binascii.crc_hqx(tag, 0) % SLOTS]].append(request)
        for port, requests in by_port.items():
            if port not in self.pipelines:
                self.pipelines[port] = Pipeline(port)
            self.pipelines[port].send(b"".join(requests))
        for port in by_port:
            self.pipelines[port].receive()


def hashed_part(key: bytes) -> bytes:
    """For keys whose hash tag, if any, stands first."""
    return key[1:key.index(b"}")] if key.startswith(b"{") else key
