"""Records what real Django workers send, through a relay in front of each node, and makes scripts of it."""

import itertools
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from benchmarks.sections.fleet.deployment import NODES, Deployment
from benchmarks.sections.fleet.scripts import Burst, Line, Parser, Reconnection, Request, Script, is_invalidations, without_positions
from benchmarks.sections.fleet.workers import FEW, Workers
from proxy import Link, Proxy
from waiting import wait_until

WARM_UP_S = 1
# Hit reports are 15 s apart, and it takes two to know their distance.
WINDOW_S = 32
# Reconnections are jittered, so each worker is cut off several times.
MOST_CUTS = 3
BETWEEN_CUTS_S = 1

# When requests were sent, by the monotonic clock.
Timed = tuple[float, list[Request]]


def sets_up(request: Request) -> bool:
    is_handshake = request[0].upper() in (b"HELLO", b"AUTH", b"SELECT", b"CLIENT")
    return is_handshake or is_invalidations(request, b"PREFIXES", b"IDENTIFY", b"SUBSCRIBE")


def bursts(sent: Sequence[Timed], since: float) -> list[Burst]:
    return [Burst(at - before, requests) for (before, _), (at, requests) in itertools.pairwise([(since, []), *sent])]


@dataclass
class Recorded:
    """One connection."""

    node: int
    opened: float
    sent: list[Timed] = field(default_factory=list)
    is_open: bool = True

    @property
    def subscription(self) -> Request | None:
        requests = (request for _, together in self.sent for request in together)
        return next((without_positions(request) for request in requests if is_invalidations(request, b"SUBSCRIBE")), None)

    @property
    def opening(self) -> list[Timed]:
        """Up to the last request that sets the connection up."""
        length = max((number for number, (_, requests) in enumerate(self.sent, 1) if any(map(sets_up, requests))), default=0)
        return self.sent[:length]

    def cycle(self, began: float, ended: float) -> list[Burst]:
        """What it sent in this time, at the same distances."""
        sent = [(at, requests) for at, requests in self.sent[len(self.opening) :] if began <= at < ended]
        if len(sent) < 2:
            return [Burst(ended - began, requests) for _, requests in sent]
        return bursts(sent[1:], since=sent[0][0])

    def as_reconnection(self, lost_node: int, lost_at: float) -> Reconnection:
        until_first_proof = self.sent[: len(self.opening) + 1]
        return Reconnection(self.opened - lost_at, (self.node - lost_node) % NODES, bursts(until_first_proof, self.opened))


class Relay(Proxy):
    def __init__(self, port: int, node: int, connections: list[Recorded]) -> None:
        self.node = node
        self.connections = connections
        super().__init__(port)

    def pass_requests(self, link: Link) -> None:
        recorded = Recorded(self.node, time.monotonic())
        self.connections.append(recorded)
        parser = Parser()
        try:
            for chunk in self.requests(link):
                if requests := parser.feed(chunk):
                    recorded.sent.append((time.monotonic(), requests))
                link.server.sendall(chunk)
        finally:
            recorded.is_open = False


class Recorder:
    """The relays of one worker."""

    def __init__(self, stack: ExitStack, ports: Sequence[int]) -> None:
        self.connections: list[Recorded] = []
        self.relays = [Relay(port, node, self.connections) for node, port in enumerate(ports)]
        for relay in self.relays:
            stack.callback(relay.close)

    def streams(self) -> list[Recorded]:
        return [connection for connection in self.connections if connection.is_open and connection.subscription]

    def lines(self, began: float, ended: float) -> list[tuple[Request | None, Line]]:
        """The open connections with their subscriptions, by what they sent in this time."""
        if any(not connection.is_open and connection.sent and connection.sent[-1][0] >= began for connection in self.connections):
            raise RuntimeError("a recorded worker closed a connection in its steady state, which the replay cannot imitate")
        if not self.streams():
            raise RuntimeError("a recorded worker has no subscription")
        first = self.streams()[0].node
        return [
            (one.subscription, Line((one.node - first) % NODES, bursts(one.opening, one.opened), one.cycle(began, ended)))
            for one in self.connections
            if one.is_open
        ]

    def cut(self) -> list[tuple[Request | None, Reconnection]]:
        """Takes away the node of its first stream, until the streams there have moved."""
        node = self.streams()[0].node
        lost = sum(stream.node == node for stream in self.streams())
        began = time.monotonic()
        self.relays[node].cut()

        def moved() -> list[Recorded]:
            proven = [stream for stream in self.streams() if stream.opened > began and len(stream.sent) > len(stream.opening)]
            return proven if len(proven) >= lost else []

        streams = wait_until("a recorded worker follows another node", moved)
        self.relays[node].mend()
        return [(stream.subscription, stream.as_reconnection(node, began)) for stream in streams]


def record(deployment: Deployment) -> list[Script]:
    """A script for each of a few workers, under the usual writes. All share the reconnections."""
    workers = Workers(deployment, "django")
    reconnections = []
    with ExitStack() as stack:
        recorders = [Recorder(stack, deployment.standalone_ports) for _ in range(FEW)]
        for recorder in recorders:
            workers.start(stack, 1, [relay.port for relay in recorder.relays])
        stack.enter_context(deployment.writing())
        time.sleep(WARM_UP_S)
        began = time.monotonic()
        time.sleep(WINDOW_S)
        ended = time.monotonic()
        recordings = [recorder.lines(began, ended) for recorder in recorders]
        for _ in range(min(MOST_CUTS, deployment.setup.rounds)):
            for recorder in recorders:
                reconnections += recorder.cut()
            time.sleep(BETWEEN_CUTS_S)
    for subscription, line in itertools.chain(*recordings):
        line.reconnections.extend(reconnection for other, reconnection in reconnections if other == subscription)
        if subscription and not (line.reconnections and line.cycle):
            raise RuntimeError(f"no proof or no reconnection was recorded for {b' '.join(subscription).decode()}")
    return [[line for _, line in recording] for recording in recordings]


def describe(script: Script) -> str:
    """How often a worker sends each command."""
    parts = []
    for line in script:
        period = sum(burst.gap_s for burst in line.cycle)
        requests = [request for burst in line.cycle for request in burst.requests]
        names = [request[1 if request[0].upper() == b"INVALIDATIONS" else 0].decode() for request in requests]
        parts += [f"{names.count(name) / period:.2f} {name}" for name in dict.fromkeys(names)]
    return f"{len(script)} connections; each second {', '.join(parts)}"
