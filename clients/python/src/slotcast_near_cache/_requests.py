"""Takes an operation's requests to a node that answers, until its deadline."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redis.exceptions import ClusterDownError, ResponseError, TryAgainError

from ._errors import RefusedError, UnavailableError, UncertainError
from ._nodes import Nodes
from ._steps import Command, Send, Steps, Wait, clock

RETRY_PAUSE = 0.02
MAX_RETRY_PAUSE = 0.25
KEYS_PER_REQUEST = 256


@dataclass
class Requests:
    nodes: Nodes
    deadline: float
    # How long the first attempt waits for a node. Later ones wait longer, in case the cluster is only slow.
    patience: float
    may_retry: bool
    # An attempt at the last request may have been executed, although its replies were not returned.
    has_lost_replies: bool = False
    # When the last attempt began.
    sent: float = 0

    def send(self, commands: Sequence[Command]) -> Steps[list[Any]]:
        """For commands that may be executed twice. The deadline limits only repeats, so a burst of calls does not fail by queueing."""
        began = clock()
        seconds = self.patience
        pause = RETRY_PAUSE
        self.has_lost_replies = False
        while True:
            try:
                return (yield from self.send_once(commands, seconds))
            except UnavailableError as error:
                self.has_lost_replies |= isinstance(error, UncertainError)
                now = clock()
                seconds = min(max(self.patience, now - began), self.deadline - now - pause)
                if seconds <= 0 or not self.may_retry:
                    raise UnavailableError(f"the cluster has not answered in time ({error})") from error
            yield Wait(pause)
            pause = min(2 * pause, MAX_RETRY_PAUSE)

    def send_unrepeatable(self, commands: Sequence[Command]) -> Steps[list[Any]]:
        """Finds a live node by a request that may be repeated, and looks for another only while the commands have not left."""
        while True:
            yield from self.send([("PING",)])
            try:
                return (yield from self.send_once(commands, max(self.deadline - clock(), self.patience)))
            except UnavailableError as error:
                if isinstance(error, UncertainError) or clock() >= self.deadline:
                    raise

    def send_once(self, commands: Sequence[Command], seconds: float) -> Steps[list[Any]]:
        route = self.nodes.route
        self.sent = clock()
        try:
            replies: list[Any] = yield Send(route, commands, seconds)
            for reply in replies:
                if isinstance(reply, ResponseError) and is_transient(reply):
                    raise UncertainError(f"{self.nodes.address(route)}: {reply}")
        except UnavailableError:
            self.nodes.leave(route)
            raise
        return replies


def is_transient(error: ResponseError) -> bool:
    return isinstance(error, ClusterDownError | TryAgainError) or str(error).startswith(("UNCERTAIN ", "BUSY "))


def checked(reply: Any, subject: object) -> Any:
    if isinstance(reply, ResponseError):
        raise RefusedError(f"the cluster refuses the request for {subject!r}: {reply}") from reply
    return reply
