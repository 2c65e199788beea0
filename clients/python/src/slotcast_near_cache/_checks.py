"""Tells a server that will never do from one that does not answer, and notices the end of an outage without a stream."""

import ssl
import uuid
from typing import Any

import redis
from redis.exceptions import NoPermissionError

from ._errors import ConfigurationError, UnavailableError
from ._health import Health
from ._nodes import CHANCE, Nodes, reconnect_pause
from ._pools import Pool, is_transient
from ._steps import Command, Send, Signal, Steps, clock
from ._stream import groups

HANDSHAKE: list[Command] = [("INVALIDATIONS", "PREFIXES"), ("HELLO",)]


def check_mode(hello: dict[bytes, Any]) -> None:
    if hello[b"mode"] != b"standalone":
        raise ConfigurationError("is a cluster port: connect to the node's standalone-port")


def lasting_reason(error: BaseException) -> str | None:
    """Explains a failure to connect or subscribe that only a change of the configuration can end."""
    if isinstance(error, UnavailableError) and error.__cause__:
        return lasting_reason(error.__cause__)
    if isinstance(error, ConfigurationError):
        return str(error)
    if isinstance(error, redis.AuthenticationError):
        return f"refuses the user or the password: {error}"
    if isinstance(error, NoPermissionError):
        needs = "+invalidations, read access to a prefix, and +select for a numbered database"
        return f"does not let this user follow changes, which needs {needs}: {error}"
    if isinstance(error, redis.InvalidResponse) or str(error).startswith("unknown command"):
        return f"is not the standalone port of a slotcast server: {error}"
    if isinstance(error.__context__, ssl.SSLCertVerificationError):
        return f"has a certificate that is not trusted: {error}"
    if type(error) is redis.ResponseError and not is_transient(error):
        return f"refuses the database or the subscription: {error}"
    return None


def check_server(nodes: Nodes, seconds: float, deadline: float) -> Steps[bool]:
    """Does for a cache without a stream what the first subscription does for others. Says whether a node has passed."""
    refusal = None
    for _ in range(len(nodes)):
        route = nodes.route
        try:
            replies = yield Send(route, HANDSHAKE, seconds)
            for reply in replies:
                if isinstance(reply, redis.ResponseError):
                    raise reply
            check_mode(dict(groups(replies[1], 2)))
            return True
        except (UnavailableError, ConfigurationError, redis.ResponseError) as error:
            nodes.leave(route)
            if reason := lasting_reason(error):
                refusal = f"{nodes.address(route)} {reason}"
        if clock() >= deadline:
            break
    if refusal:
        raise ConfigurationError(refusal)
    return False


def watch_outage(nodes: Nodes, health: Health, seconds: float, stop: Signal) -> None:
    """Reads until the cluster answers. Each key is new, so that any shard can end the outage."""
    pool = Pool(nodes, seconds)
    failures = 1
    while not stop.wait(reconnect_pause(failures, CHANCE.random())) and health.is_down:
        route = nodes.route
        began = clock()
        try:
            [allowed] = pool.send(Send(route, HANDSHAKE[:1], seconds))
            prefix = allowed[0] if isinstance(allowed, list) and allowed else b""
            pool.send(Send(route, [("EXISTS", prefix + uuid.uuid4().hex.encode())], seconds))
            health.on_success(clock())
        except UnavailableError as error:
            failures += 1
            nodes.leave(route)
            health.on_failure(began, clock(), nodes.address(route), error)
    pool.close()
