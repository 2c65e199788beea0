"""The thread that follows the invalidations: it chooses a node, leaves one that fails, and pauses while nobody reads.

An event loop that is busy does not hold it up. Callers only set flags and ring its bell, which is safe wherever they are interrupted.
"""

import os
import selectors
import socket
import uuid
from contextlib import suppress
from typing import cast

from redis.exceptions import NoPermissionError

from ._checks import lasting_reason
from ._errors import UnavailableError, describe, logger
from ._health import Health
from ._host import Worker
from ._memory import NEVER, Memory
from ._nodes import CHANCE, Nodes, reconnect_pause
from ._options import Options
from ._prefixes import heard_prefixes
from ._reports import Reporter
from ._steps import Signal, clock
from ._stream import Stream
from ._subscription import Subscription

# A healthy stream's confirmations are up to so many seconds old when they arrive.
USUAL_LAG = 0.33
# A node that has just started may have a shorter log than the others, so these many offers to flush are declined.
MAX_DECLINED_FLUSHES = 2
# Seconds without a read or a stored value after which the stream pauses.
IDLE_AFTER = 5.0
BELL_BYTES = 4096


class Follower:
    def __init__(self, nodes: Nodes, options: Options, memory: Memory, stream: Stream, health: Health, derived: set[str]) -> None:
        self.worker = Worker("slotcast-invalidations", self._run, "reads everything from the cluster")
        # Set by the first heartbeat for the present prefixes, or when waiting for it makes no sense.
        self.has_tried = Signal()
        # The same after a pause.
        self.has_resumed = self.has_tried
        # Why the cache has never been able to subscribe, if waiting will not help.
        self.refusal: str | None = None
        self._nodes = nodes
        self._options = options
        self._memory = memory
        self._stream = stream
        self._health = health
        self._derived = derived
        self._id = uuid.uuid4().hex[:16]
        self._stop = Signal()
        self._bell: socket.socket | None = None
        self._is_paused = False
        self._is_wanted = False
        self._is_proof_wanted = False
        # The user's ACL lists subcommands, and lacks CONFIRM or UNSUBSCRIBE. The stream then uses neither, and never pauses.
        self._is_restricted = False
        self._used = NEVER
        self._hits = 0
        self._failures = 0
        self._declined_flushes = 0

    def want(self) -> None:
        """Notes a use that is no hit, and ends a pause."""
        self._is_wanted = True
        if self._is_paused:
            self._ring()

    def want_proof(self) -> None:
        self._is_proof_wanted = True
        self._ring()

    def on_new_prefix(self) -> None:
        if self.has_tried.is_set and not self._failures:
            self.has_tried = Signal()
        self._is_wanted = True
        self._ring()

    def stop(self) -> None:
        self._stop.set()
        self._ring()

    def _ring(self) -> None:
        if bell := self._bell:
            with suppress(OSError):
                bell.send(b"!")

    def _run(self) -> None:
        reporter = Reporter(self._nodes, self._memory)
        try:
            self._ear, bell = socket.socketpair()
            with self._ear, bell:
                # The application's default timeout would end each pause as a failure of the node.
                self._ear.setblocking(True)
                bell.setblocking(False)
                self._bell = bell
                self._used = clock()
                while not self._stop.is_set:
                    reporter.start(clock())
                    self._try_node(reporter)
                    self._stop.wait(reconnect_pause(self._failures, CHANCE.random()))
        finally:
            self._stream.distrust()
            self.has_tried.set()
            self.has_resumed.set()
            reporter.stop()

    def _try_node(self, reporter: Reporter) -> None:
        route = self._nodes.route
        connection = self._nodes.connection(route, self._options.max_silence, protocol=3)
        subscription = Subscription(connection, self._options, self._stream, reporter, is_modern=not self._is_restricted)
        try:
            subscription.connect(self._id, self._options.name or f"{socket.gethostname()}:{os.getpid()}", "python")
            with selectors.DefaultSelector() as selector:
                selector.register(self._ear, selectors.EVENT_READ)
                selector.register(cast(socket.socket, connection._sock), selectors.EVENT_READ)
                is_first = True
                while not self._stop.is_set:
                    self._follow(subscription, selector, reporter, may_decline=is_first)
                    is_first = False
        except Exception as error:  # noqa: BLE001 - a credential provider may raise anything, and the thread must go on
            self._on_failure(route, error, clock())
        finally:
            connection.disconnect()

    def _on_failure(self, route: int, error: Exception, now: float) -> None:
        address = self._nodes.address(route)
        self._nodes.leave(route)
        self._failures += 1
        self._is_restricted |= isinstance(error, NoPermissionError) and "invalidations|" in str(error)
        logger.debug("leaving %s: %s", address, describe(error))
        self._health.on_failure(now, now, address, error)
        if not self._stream.logs and (reason := lasting_reason(error)):
            self.refusal = f"{address} {reason}"
        if self._failures >= len(self._nodes):
            self.has_tried.set()
        if self.has_resumed is not self.has_tried:
            self.has_resumed.set()

    def _follow(self, subscription: Subscription, selector: selectors.BaseSelector, reporter: Reporter, may_decline: bool) -> None:
        """Subscribes once. Returns for new prefixes, at the end of a pause, and to stop."""
        derived = self._derived.copy()
        began = clock()
        self._subscribe(subscription, heard_prefixes(self._options.prefixes, derived, subscription.allowed), may_decline)
        while not self._stop.is_set:
            if len(derived) != len(self._derived):
                return subscription.unsubscribe()
            now = clock()
            question = subscription.next_question()
            if question is not None and (now >= question or self._is_proof_wanted):
                self._is_proof_wanted = False
                reporter.on_tick(now)
                if self._is_idle(now):
                    reporter.on_pause(now)
                    return self._pause(subscription)
                subscription.ask(now)
            if not subscription.connection.can_read(0):
                for key, _ in selector.select(subscription.seconds_to_wait(now)):
                    if key.fileobj is self._ear:
                        self._ear.recv(BELL_BYTES)
            elif subscription.receive():
                self._check_node(began, clock())

    def _subscribe(self, subscription: Subscription, prefixes: tuple[bytes, ...], may_decline: bool) -> None:
        shards = subscription.subscribe(prefixes, self._nodes.database)
        if may_decline and self._declined_flushes < MAX_DECLINED_FLUSHES and any(row[0] == b"flush" for row in shards.values()):
            self._declined_flushes += 1
            raise UnavailableError("the node's log does not reach back far enough")
        self._declined_flushes = 0
        self._stream.on_subscribed(shards, prefixes)
        self.refusal = None

    def _check_node(self, subscribed: float, now: float) -> None:
        limit = self._options.max_silence + USUAL_LAG
        are_confirmed = [now - log.confirmed < limit for log in self._stream.logs.values()]
        if any(are_confirmed):
            self._failures = 0
            self._health.on_success(now)
            self.has_tried.set()
            self.has_resumed.set()
        if now - subscribed > limit and not (are_confirmed and all(are_confirmed)):
            raise UnavailableError("the node does not confirm every shard")

    def _is_idle(self, now: float) -> bool:
        hits = self._memory.stats.near
        if self._is_wanted or hits != self._hits:
            self._is_wanted = False
            self._hits = hits
            self._used = now
        may_pause = not self._failures and not self._is_restricted
        return may_pause and now >= self._used + IDLE_AFTER and not self._memory.needs_stream(now)

    def _pause(self, subscription: Subscription) -> None:
        """Keeps the connection, so that resuming takes one round trip."""
        self.has_resumed = Signal()
        self._is_paused = True
        try:
            self._stream.distrust()
            subscription.unsubscribe()
            while not self._is_wanted and not self._stop.is_set:
                self._ear.recv(BELL_BYTES)
        finally:
            self._is_paused = False
