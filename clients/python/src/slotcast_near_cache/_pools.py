"""Connections for requests, blocking and for asyncio. One that may still owe a reply is never used again."""

import asyncio
import threading
from typing import Any

import redis
import redis.asyncio

from ._errors import UnavailableError, UncertainError
from ._nodes import Nodes
from ._steps import Send

# Of an event loop; and how many idle ones are kept for threads, each of which uses one at a time.
MAX_CONNECTIONS = 32


def failure(address: str, error: Exception, is_sent: bool) -> UnavailableError:
    kind = UncertainError if is_sent else UnavailableError
    return kind(f"{address}: {str(error) or 'no reply in time'}")


class Pool:
    def __init__(self, nodes: Nodes, socket_timeout: float) -> None:
        self._nodes = nodes
        self._socket_timeout = socket_timeout
        self._lock = threading.Lock()
        self._idle: list[tuple[int, redis.Connection]] = []
        self._is_closed = False

    def send(self, step: Send) -> list[Any]:
        connection = self._take(step.route) or self._nodes.connection(step.route, self._socket_timeout)
        is_sent = False
        try:
            connection.connect()
            is_sent = True
            connection.send_packed_command(connection.pack_commands(step.commands))
            replies = [self._reply(connection, step.seconds) for _ in step.commands]
        except BaseException as error:
            connection.disconnect()
            if isinstance(error, redis.RedisError | OSError):
                raise failure(self._nodes.address(step.route), error, is_sent) from error
            raise
        with self._lock:
            if self._is_closed or len(self._idle) >= MAX_CONNECTIONS:
                connection.disconnect()
            else:
                self._idle.append((step.route, connection))
        return replies

    def close(self) -> None:
        self._is_closed = True
        self._take(None)

    def _take(self, wanted: int | None) -> redis.Connection | None:
        with self._lock:
            while self._idle:
                route, connection = self._idle.pop()
                if route == wanted:
                    return connection
                connection.disconnect()
        return None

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
        self._idle: list[tuple[int, redis.asyncio.Connection]] = []
        self._permits = asyncio.Semaphore(MAX_CONNECTIONS)
        self._is_closed = False

    async def send(self, step: Send) -> list[Any]:
        async with self._permits:
            if step.route != self._nodes.route:
                raise UnavailableError(f"{self._nodes.address(step.route)} has failed other requests")
            connection = await self._take(step.route) or self._nodes.async_connection(step.route)
            is_sent = False
            try:
                if not connection.is_connected:
                    await asyncio.wait_for(connection.connect(), step.seconds)
                is_sent = True
                replies = await asyncio.wait_for(self._exchange(connection, step), step.seconds)
            except BaseException as error:
                await connection.disconnect(nowait=True)
                if isinstance(error, redis.RedisError | OSError | asyncio.TimeoutError):
                    raise failure(self._nodes.address(step.route), error, is_sent) from error
                raise
            self._idle.append((step.route, connection))
            if self._is_closed:
                await self.close()
            return replies

    async def close(self) -> None:
        self._is_closed = True
        await self._take(None)

    async def _take(self, wanted: int | None) -> redis.asyncio.Connection | None:
        while self._idle:
            route, connection = self._idle.pop()
            if route == wanted:
                return connection
            await connection.disconnect(nowait=True)
        return None

    async def _exchange(self, connection: redis.asyncio.Connection, step: Send) -> list[Any]:
        await connection.send_packed_command(connection.pack_commands(step.commands))
        replies: list[Any] = []
        for _ in step.commands:
            try:
                replies.append(await connection.read_response())
            except redis.ResponseError as error:
                replies.append(error)
        return replies
