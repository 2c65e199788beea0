"""Takes an operation's requests to a node that answers, until its deadline."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redis.exceptions import ResponseError

from ._errors import RefusedError, UnavailableError, UncertainError
from ._health import Health
from ._nodes import Nodes
from ._steps import Command, Send, Steps, Wait, clock

RETRY_PAUSE = 0.02
MAX_RETRY_PAUSE = 0.25
KEYS_PER_REQUEST = 256


@dataclass
class Requests:
    nodes: Nodes
    health: Health
    called: float
    deadline: float
    # How long the first attempt waits for a node. Later ones wait longer, in case the cluster is only slow.
    patience: float
    may_retry: bool
    # An attempt at the last request may have been executed, although its replies were not returned.
    has_lost_replies: bool = False
    # When the last attempt began.
    sent: float = 0

    def send(self, commands: Sequence[Command], *, may_repeat: bool = True) -> Steps[list[Any]]:
        """The deadline limits only further attempts, so a burst of calls does not fail by queueing.

        Commands that must not be executed twice go to another node only while they have not left.
        """
        began = clock()
        seconds = self.patience
        pause = RETRY_PAUSE
        self.has_lost_replies = False
        while True:
            route = self.nodes.route
            try:
                if may_repeat:
                    return (yield from self.send_once(commands, seconds))
                return (yield from self.send_once(commands, max(self.deadline - clock(), self.patience), ping_seconds=seconds))
            except UnavailableError as error:
                self.has_lost_replies |= isinstance(error, UncertainError)
                now = clock()
                seconds = min(max(self.patience, now - began), self.deadline - now - pause)
                self.health.on_failure(self.called, now if seconds > 0 else max(now, self.deadline), self.nodes.address(route), error)
                if self.has_lost_replies and not may_repeat:
                    raise
                if seconds <= 0 or not self.may_retry:
                    raise UnavailableError(f"the cluster has not answered in time ({error})") from error
            yield Wait(pause)
            pause = min(2 * pause, MAX_RETRY_PAUSE)

    def send_once(self, commands: Sequence[Command], seconds: float, ping_seconds: float | None = None) -> Steps[list[Any]]:
        route = self.nodes.route
        self.sent = clock()
        try:
            replies: list[Any] = yield Send(route, commands, seconds, ping_seconds)
        except UnavailableError:
            self.nodes.leave(route)
            raise
        self.health.on_success(clock())
        return replies


def checked(reply: Any, subject: object) -> Any:
    if isinstance(reply, ResponseError):
        raise RefusedError(f"the cluster refuses the request for {subject!r}: {reply}") from reply
    return reply
