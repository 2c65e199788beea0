"""A cache's two threads: one follows the invalidations, one reports hits. An event loop that is busy holds up neither."""

import os
import socket
import ssl
import threading
import uuid
from contextlib import suppress
from typing import Any

import redis
from redis.exceptions import NoPermissionError

from ._errors import ConfigurationError, UnavailableError, logger
from ._memory import Memory
from ._nodes import Nodes
from ._options import Options
from ._pools import Pool
from ._steps import Send, Signal, clock
from ._stream import Stream

HEARTBEAT = 0.1
# A healthy stream's confirmations are up to so many seconds old.
USUAL_LAG = 0.5
RECONNECT_PAUSE = 0.05
MAX_RECONNECT_PAUSE = 0.5
# A node that has just started may have a shorter log than the others, so these many offers to flush are declined.
MAX_DECLINED_FLUSHES = 2

REPORT_INTERVAL = 0.1
REPORT_TIMEOUT = 1.0
# Keys in one report. A cluster whose keys change faster also evicts faster, and is told more.
MIN_REPORT = 100
MAX_REPORT = 2000
FORBIDDEN_REPORT_PAUSE = 60


class Follower(threading.Thread):
    def __init__(self, nodes: Nodes, options: Options, stream: Stream, stop: threading.Event) -> None:
        super().__init__(name="slotcast-invalidations", daemon=True)
        # Set by the first heartbeat, or when waiting for it makes no sense.
        self.has_tried = Signal()
        # Why the cache has never been able to subscribe, if waiting will not help.
        self.refusal: str | None = None
        # No node has confirmed any shard for `timeout`.
        self.is_cluster_down = False
        self._nodes = nodes
        self._options = options
        self._stream = stream
        self._stopping = stop
        self._id = uuid.uuid4().hex[:16]
        self._failures = 0
        self._declined_flushes = 0

    def run(self) -> None:
        failing_since = clock()
        while not self._stopping.wait(min(self._failures * RECONNECT_PAUSE, MAX_RECONNECT_PAUSE)):
            route = self._nodes.route
            connection = self._nodes.connection(route, self._options.max_silence, protocol=3)
            try:
                self._follow(connection)
            except Exception as error:  # noqa: BLE001 - a credential provider may raise anything, and the thread must go on
                if not self._failures:
                    failing_since = clock()
                self._on_failure(route, error, clock() - failing_since)
            finally:
                connection.disconnect()
        self.has_tried.set()

    def _on_failure(self, route: int, error: Exception, failing_for: float) -> None:
        address = self._nodes.address(route)
        self._nodes.leave(route)
        self._failures += 1
        logger.debug("leaving %s: %s", address, error)
        if failing_for >= self._options.timeout and not self.is_cluster_down:
            self.is_cluster_down = True
            logger.warning("no node confirms the near cache's entries; the last one tried was %s: %s", address, error)
        if not self._stream.logs and (reason := lasting_reason(error)):
            self.refusal = f"{address} {reason}"
        if self._failures >= len(self._nodes):
            self.has_tried.set()

    def _subscribe(self, connection: redis.Connection) -> None:
        def call(*words: str | bytes | int) -> Any:
            connection.send_command(*words)
            return connection.read_response()

        allowed = call("INVALIDATIONS", "PREFIXES")
        if call("HELLO", 3)[b"mode"] != b"standalone":
            raise ConfigurationError("is a cluster port: connect to the node's standalone-port")
        prefixes = tuple([prefix.encode() for prefix in self._options.prefixes] or allowed)
        call("INVALIDATIONS", "IDENTIFY", self._id, self._options.name or f"{socket.gethostname()}:{os.getpid()}", "python")
        filters = [word for prefix in prefixes for word in (b"PREFIX", prefix) if b"" not in prefixes]
        heartbeat_ms = int(min(HEARTBEAT, self._options.max_staleness / 8) * 1000)
        shards = call("INVALIDATIONS", "SUBSCRIBE", *filters, "HEARTBEAT", heartbeat_ms, "FROM", *self._stream.positions())
        if self._declined_flushes < MAX_DECLINED_FLUSHES and any(row[0] == b"flush" for row in shards.values()):
            self._declined_flushes += 1
            raise UnavailableError("the node's log does not reach back far enough")
        self._declined_flushes = 0
        self._stream.on_subscribed(shards, prefixes)
        self.refusal = None

    def _follow(self, connection: redis.Connection) -> None:
        """A heartbeat may be long in transit, but it was written after the sending of any request whose reply precedes it."""
        connection.connect()
        began = asked = answered = clock()
        self._subscribe(connection)
        is_asking = False
        while not self._stopping.is_set():
            message: Any = connection.read_response(push_request=True)
            if not isinstance(message, list):
                answered = asked
                is_asking = False
            elif message[0] == b"inv":
                self._stream.on_keys(message, clock())
            elif message[0] == b"inv-slots":
                self._stream.on_slots(message)
            elif message[0] == b"inv-hb":
                self._stream.on_heartbeat(message, answered)
                self._check_node(began, clock())
                if not is_asking and self._stream.logs:
                    asked = clock()
                    is_asking = True
                    connection.send_command("INVALIDATIONS", "ACK", *self._stream.positions())

    def _check_node(self, subscribed: float, now: float) -> None:
        limit = self._options.max_silence + USUAL_LAG
        are_confirmed = [now - log.confirmed < limit for log in self._stream.logs.values()]
        if any(are_confirmed):
            self._failures = 0
            self.is_cluster_down = False
            self.has_tried.set()
        if now - subscribed > limit and not (are_confirmed and all(are_confirmed)):
            raise UnavailableError("the node does not confirm every shard")


def lasting_reason(error: Exception) -> str | None:
    """Explains a failure to subscribe that only a change of the configuration can end."""
    if isinstance(error, ConfigurationError):
        return str(error)
    if isinstance(error, redis.AuthenticationError):
        return f"refuses the user or the password: {error}"
    if isinstance(error, NoPermissionError):
        return f"does not let this user follow changes, which needs +invalidations and read access to a prefix: {error}"
    if isinstance(error, redis.InvalidResponse) or str(error).startswith("unknown command"):
        return f"is not the standalone port of a slotcast server: {error}"
    if isinstance(error.__context__, ssl.SSLCertVerificationError):
        return f"has a certificate that is not trusted: {error}"
    if type(error) is redis.ResponseError:
        return f"refuses the subscription: {error}"
    return None


def report_hits(nodes: Nodes, memory: Memory, stop: threading.Event) -> None:
    """Without reports, a full cluster would first evict the keys that are read most, because their reads never reach it."""
    pool = Pool(nodes, REPORT_TIMEOUT)
    heard = 0
    while not stop.wait(REPORT_INTERVAL):
        changes = memory.stats.invalidations - heard
        heard += changes
        if keys := memory.take_hits(min(MIN_REPORT + 2 * changes, MAX_REPORT)):
            with suppress(UnavailableError):
                [reply] = pool.send(Send(nodes.route, [("TOUCH", *keys)], REPORT_TIMEOUT))
                if isinstance(reply, NoPermissionError):
                    stop.wait(FORBIDDEN_REPORT_PAUSE)
    pool.close()
