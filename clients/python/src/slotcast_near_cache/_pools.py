"""Connections for requests, blocking and for asyncio. One that may still owe a reply is never used again."""

import asyncio
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import redis
import redis.asyncio
from redis.exceptions import ClusterDownError, TryAgainError

from ._errors import UnavailableError, UncertainError
from ._nodes import Nodes
from ._steps import Command, Send, clock

# Of an event loop; and how many idle ones are kept for threads, each of which uses one at a time.
MAX_CONNECTIONS = 32
# A reply of so many seconds ago shows a live node about as well as a PING would, whose reply is no promise either.
MAX_PROOF_AGE = 0.1
# A socket may time out so many seconds early, by another clock.
TIMER_SLACK = 0.05
PING = [("PING",)]


def failure(address: str, error: Exception, is_sent: bool) -> UnavailableError:
    kind = UncertainError if is_sent else UnavailableError
    return kind(f"{address}: {str(error) or 'no reply in time'}")


def timeout_behind(error: BaseException | None) -> TimeoutError | None:
    while isinstance(error, redis.TimeoutError):
        error = error.__context__
    return error if isinstance(error, TimeoutError) and error.errno is None else None


def is_transient(error: redis.ResponseError) -> bool:
    return isinstance(error, ClusterDownError | TryAgainError) or str(error).startswith(("UNCERTAIN ", "BUSY "))


def served(replies: list[Any]) -> list[Any]:
    for reply in replies:
        if isinstance(reply, redis.ResponseError) and is_transient(reply):
            raise reply
    return replies


class Pool:
    """Takes no lock. A connection is either idle or its caller's, and an interrupted caller's is closed or collected."""

    def __init__(self, nodes: Nodes, socket_timeout: float) -> None:
        self._nodes = nodes
        self._socket_timeout = socket_timeout
        # Each with its route, and the time of its last reply.
        self._idle: deque[tuple[int, redis.Connection, float]] = deque()
        self._is_closed = False

    def send(self, step: Send) -> list[Any]:
        connection, answered = self._take(step.route) or (self._nodes.connection(step.route, self._socket_timeout), -math.inf)
        is_sent = False
        earliest_timeout = -math.inf
        try:
            connection.connect()
            earliest_timeout = clock() + min(self._socket_timeout, step.seconds, step.ping_seconds or math.inf) - TIMER_SLACK
            if step.ping_seconds and (clock() > answered + MAX_PROOF_AGE or connection.can_read(0)):
                self._exchange(connection, PING, step.ping_seconds)
            is_sent = True
            replies = self._exchange(connection, step.commands, step.seconds)
        except BaseException as error:
            connection.disconnect()
            if clock() < earliest_timeout and (origin := timeout_behind(error)):
                # A signal handler has raised it, and redis-py has taken it for the socket's.
                raise origin from None
            if isinstance(error, redis.RedisError | OSError):
                raise failure(self._nodes.address(step.route), error, is_sent) from error
            raise
        if len(self._idle) >= MAX_CONNECTIONS:
            connection.disconnect()
        else:
            self._idle.append((step.route, connection, clock()))
        if self._is_closed:
            self.close()
        return replies

    def close(self) -> None:
        self._is_closed = True
        self._take(None)

    def _take(self, wanted: int | None) -> tuple[redis.Connection, float] | None:
        with suppress(IndexError):
            while True:
                route, connection, answered = self._idle.pop()
                if route == wanted:
                    return connection, answered
                connection.disconnect()
        return None

    def _exchange(self, connection: redis.Connection, commands: Sequence[Command], seconds: float) -> list[Any]:
        connection.send_packed_command(connection.pack_commands(commands))
        return served([self._reply(connection, seconds) for _ in commands])

    def _reply(self, connection: redis.Connection, seconds: float) -> Any:
        if seconds != self._socket_timeout and not connection.can_read(seconds):
            raise TimeoutError
        try:
            return connection.read_response()
        except redis.ResponseError as error:
            return error


class AsyncPool:
    """Belongs to one event loop."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._idle: list[tuple[int, redis.asyncio.Connection, float]] = []
        self._permits = asyncio.Semaphore(MAX_CONNECTIONS)
        self._is_closed = False

    async def send(self, step: Send) -> list[Any]:
        try:
            async with self._permits:
                return await self._send(step)
        except (UnavailableError, asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException:
            # A signal handler has raised, and the semaphore may have lost a permit.
            self._permits = asyncio.Semaphore(MAX_CONNECTIONS)
            raise

    async def _send(self, step: Send) -> list[Any]:
        if step.route != self._nodes.route:
            raise UnavailableError(f"{self._nodes.address(step.route)} has failed other requests")
        connection, answered = await self._take(step.route) or (self._nodes.async_connection(step.route), -math.inf)
        is_sent = False
        try:
            if not connection.is_connected:
                await asyncio.wait_for(connection.connect(), step.ping_seconds or step.seconds)
            if step.ping_seconds and (clock() > answered + MAX_PROOF_AGE or has_ended(connection)):
                await asyncio.wait_for(self._exchange(connection, PING), step.ping_seconds)
            is_sent = True
            replies = await asyncio.wait_for(self._exchange(connection, step.commands), step.seconds)
        except BaseException as error:
            await connection.disconnect(nowait=True)
            if isinstance(error, redis.RedisError | OSError | asyncio.TimeoutError):
                raise failure(self._nodes.address(step.route), error, is_sent) from error
            raise
        self._idle.append((step.route, connection, clock()))
        if self._is_closed:
            await self.close()
        return replies

    async def close(self) -> None:
        self._is_closed = True
        await self._take(None)

    async def _take(self, wanted: int | None) -> tuple[redis.asyncio.Connection, float] | None:
        while self._idle:
            route, connection, answered = self._idle.pop()
            if route == wanted:
                return connection, answered
            await connection.disconnect(nowait=True)
        return None

    async def _exchange(self, connection: redis.asyncio.Connection, commands: Sequence[Command]) -> list[Any]:
        await connection.send_packed_command(connection.pack_commands(commands))
        replies: list[Any] = []
        for _ in commands:
            try:
                replies.append(await connection.read_response())
            except redis.ResponseError as error:
                replies.append(error)
        return served(replies)


def has_ended(connection: redis.asyncio.Connection) -> bool:
    """redis-py's own check has another name and meaning in each version."""
    reader = connection._reader
    return reader is None or reader.at_eof() or reader.exception() is not None
