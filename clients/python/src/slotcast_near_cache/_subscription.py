"""One connection's subscription: its commands, and the proofs of freshness that it asks for.

A heartbeat may be long in transit, but it was written after the sending of any request whose reply precedes it.
"""

from typing import Any

import redis

from ._checks import check_mode
from ._errors import UnavailableError
from ._memory import NEVER
from ._options import Options
from ._reports import Reporter
from ._steps import clock
from ._stream import Stream

# So many pushes leave the server at once. Beyond that it batches changes for so many microseconds.
BURST = 100
MAX_DELAY_US = 10_000
# Seconds between questions while a shard has yet to be confirmed.
HURRIED_INTERVAL = 0.1


class Subscription:
    def __init__(self, connection: redis.Connection, options: Options, stream: Stream, reporter: Reporter, is_modern: bool) -> None:
        self.connection = connection
        # The prefixes that the user may hear.
        self.allowed: list[bytes] = []
        self._options = options
        self._stream = stream
        self._reporter = reporter
        # DB, REASONS, BURST and CONFIRM are used, until the server refuses them.
        self._is_modern = is_modern
        self._asked = NEVER
        self._answered = NEVER
        self._is_asking = False
        # The node has been silent since then, and owes a heartbeat.
        self._owes_since: float | None = None
        # The node's counter of evictions, and when it was read.
        self._evictions: tuple[int, float] | None = None

    def connect(self, *identity: str) -> None:
        self.connection.connect()
        # redis-py's own handler logs each push, with its keys. The parser is final only once it has connected.
        self.connection._parser.pubsub_push_handler_func = lambda push: push
        self.allowed = self._call("INVALIDATIONS", "PREFIXES")
        check_mode(self._call("HELLO", 3))
        self._call("INVALIDATIONS", "IDENTIFY", *identity)

    def subscribe(self, prefixes: tuple[bytes, ...], database: int) -> dict[int, list[Any]]:
        filters = [word for prefix in prefixes for word in (b"PREFIX", prefix) if b"" not in prefixes]
        interval_ms = self._interval() * 1000
        # CONFIRM brings its own heartbeat. After an ACK the node's timer must.
        modern = ("DB", database, "REASONS", "BURST", BURST, "MAXDELAY", MAX_DELAY_US, "HEARTBEAT", int(2 * interval_ms))
        options = modern if self._is_modern else ("HEARTBEAT", int(interval_ms))
        self._asked = self._answered = self._owes_since = clock()
        self._is_asking = False
        self._evictions = None
        try:
            return self._call("INVALIDATIONS", "SUBSCRIBE", *filters, *options, "FROM", *self._stream.positions())
        except redis.ResponseError as error:
            if not self._is_modern or "syntax error" not in str(error):
                raise
        self._is_modern = False
        return self.subscribe(prefixes, database)

    def unsubscribe(self) -> None:
        """Skips the pushes that are under way. The positions stay, so the next subscription repeats them."""
        self.connection.send_command("INVALIDATIONS", "UNSUBSCRIBE")
        for _ in range(1 + self._is_asking):
            while isinstance(self.connection.read_response(push_request=True), list):
                pass

    def next_question(self) -> float | None:
        """When to call `ask`; None while a question is open."""
        if self._is_asking:
            return None
        is_confirmed = self._stream.logs and all(log.confirmed > NEVER for log in self._stream.logs.values())
        interval = self._interval()
        return self._asked + (interval if is_confirmed else min(interval, HURRIED_INTERVAL))

    def ask(self, now: float) -> None:
        self._asked = now
        self._owes_since = self._owes_since or now
        if self._stream.logs:
            self._is_asking = True
            self.connection.send_command("INVALIDATIONS", "CONFIRM" if self._is_modern else "ACK", *self._stream.positions())

    def seconds_to_wait(self, now: float) -> float:
        """Call it only when nothing can be read: a stall of this process is not the node's silence."""
        ends = [] if self._owes_since is None else [self._owes_since + self._options.max_silence]
        if ends and now >= ends[0]:
            raise UnavailableError("the node is silent")
        if (question := self.next_question()) is not None:
            ends.append(question)
        return max(min(ends) - now, 0)

    def receive(self) -> bool:
        """Applies one message, and says whether it was a heartbeat."""
        message: Any = self.connection.read_response(push_request=True)
        now = clock()
        if self._owes_since is not None:
            self._owes_since = now
        if not isinstance(message, list):
            self._on_answer(message, now)
        elif message[0] == b"inv-hb":
            self._stream.on_heartbeat(message, self._answered)
            if not self._is_asking:
                self._owes_since = None
            return True
        elif message[0] == b"inv-slots":
            self._stream.on_slots(message)
        elif message[0] in (b"inv", b"inv-changes") and self._stream.on_keys(message, now):
            self._reporter.on_evictions(now)
        return False

    def _interval(self) -> float:
        return self._options.proof_interval if self._is_modern else self._options.ack_interval

    def _on_answer(self, evictions: object, now: float) -> None:
        self._answered = self._asked
        self._is_asking = False
        if isinstance(evictions, int):
            count, time = self._evictions or (evictions, NEVER)
            if evictions > count:
                self._reporter.on_evictions(now, (evictions - count) / max(now - time, HURRIED_INTERVAL))
            self._evictions = (evictions, now)

    def _call(self, *words: str | bytes | int) -> Any:
        self.connection.send_command(*words)
        return self.connection.read_response()
