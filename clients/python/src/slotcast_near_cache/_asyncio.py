"""The cache for asyncio: a task carries out the steps of each operation that has to wait."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial
from typing import Any, Self

from ._base import BaseCache
from ._errors import NearCacheError, describe
from ._functions import Cached, check_name, key_function, wrap
from ._pools import AsyncPool
from ._results import Read
from ._steps import Call, Command, Send, Signal, Step, Steps, clock

type Pending[T] = Coroutine[Any, Any, T]


class AsyncNearCache(BaseCache):
    """`NearCache` for asyncio. An operation begins when it is called, not when it is awaited, so the calls for a key keep their order.
    Cancelling a caller ends only its wait."""

    _is_ordered = True

    def get(self, key: str) -> Pending[Any]:
        """The key's value, or None."""
        if entry := self._memory.hit(key, clock()):
            return ready(entry.value)
        return self._begin(mapped(self._here().read_many, lambda reads: reads[0].value), [key], None)

    def get_many(self, keys: Iterable[str]) -> Pending[list[Any]]:
        """A value or None for each key, in their order."""
        return self._begin(mapped(self._here().read_many, lambda reads: [read.value for read in reads]), keys, None)

    def get_or_load(self, key: str, loader: Callable[[], Any], *, ttl: float | None = None, stale_for: float | None = None) -> Pending[Any]:
        """The key's value. If the cluster has none either, stores what `loader()` returns, which is awaited if it can be."""
        if entry := self._memory.hit(key, clock(), True, stale_for):
            return ready(entry.value)
        return self._begin(mapped(self._loads_here().read, lambda read: read.value), key, loader, ttl, stale_for)

    def read(
        self, key: str, loader: Callable[[], Any] | None = None, *, ttl: float | None = None, stale_for: float | None = None
    ) -> Pending[Read]:
        """Like `get`, or with a loader like `get_or_load`, and also says where the value came from."""
        if entry := self._memory.hit(key, clock(), loader is not None, stale_for):
            return ready(Read(entry.value, "near"))
        return self._begin(self._loads_here().read, key, loader, ttl, stale_for)

    def set(self, key: str, value: Any, *, ttl: float | None = None) -> Pending[None]:
        """Writes the value to the cluster."""
        return self.set_many({key: value}, ttl=ttl)

    def set_many(self, values: Mapping[str, Any], *, ttl: float | None = None) -> Pending[None]:
        """Like `set` for each key, in shared round trips. It is not atomic."""
        return self._begin(self._writes_here().set_many, values, ttl)

    def delete(self, key: str) -> Pending[bool]:
        """Removes the key everywhere, and says whether it existed. Loads that are under way will not be stored."""
        return self._begin(mapped(self._writes_here().delete_many, bool), [key])

    def delete_many(self, keys: Iterable[str]) -> Pending[int]:
        """Like `delete` for each key. Returns how many existed."""
        return self._begin(self._writes_here().delete_many, keys)

    def execute(self, commands: Iterable[Command], *, keys: Iterable[str] | None) -> Pending[list[Any]]:
        """Sends commands that change `keys` (None: any key) at most once and without a fence. Returns their RESP2 replies."""
        return self._begin(self._writes_here().execute, commands, keys)

    def cached[**P, T](
        self, name: str | None = None, *, key: Callable[..., str] | None = None, ttl: float | None = None, stale_for: float | None = None
    ) -> Callable[[Callable[P, Awaitable[T]]], Cached[P, Pending[T]]]:
        """Like `NearCache.cached`, for an async function."""
        check_name(name)

        def decorate(function: Callable[P, Awaitable[T]]) -> Cached[P, Pending[T]]:
            key_of = key_function(function, name, key)

            async def wrapper(*args: P.args, **kwargs: P.kwargs) -> Any:
                return await self.get_or_load(key_of(*args, **kwargs), lambda: function(*args, **kwargs), ttl=ttl, stale_for=stale_for)

            return wrap(function, wrapper, key_of)

        return decorate

    async def close(self) -> None:
        """Refuses new calls, waits for those under way, and disconnects. Raises `UncertainError` if a write among them fails."""
        try:
            await self._begin(self._here().close)
        finally:
            await self._pool().close()
            await asyncio.to_thread(self._engine.join_threads)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _start(self) -> None:
        super()._start()
        self._pools: dict[asyncio.AbstractEventLoop, AsyncPool] = {}
        # An event loop holds its tasks only weakly.
        self._tasks: dict[asyncio.AbstractEventLoop, dict[asyncio.Task[Any], Steps[Any]]] = {}

    def _pool(self) -> AsyncPool:
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            self._pools[loop] = AsyncPool(self._nodes)
        return self._pools[loop]

    def _forget_closed_loops(self) -> None:
        """A loop may be closed without cancelling its tasks, which would keep their keys' turns for ever."""
        for loop in self._tasks.copy():
            if loop.is_closed():
                self._pools.pop(loop, None)
                for steps in self._tasks.pop(loop, {}).values():
                    steps.close()

    def _begin[T](self, body: Callable[..., Steps[T]], *arguments: Any) -> Pending[T]:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return self._begin_in_loop(body, *arguments)
        self._forget_closed_loops()
        steps = self._engine.run(body, *arguments)
        try:
            return self._begin_task(loop, steps)
        except BaseException:
            steps.close()
            raise

    def _begin_task[T](self, loop: asyncio.AbstractEventLoop, steps: Steps[T]) -> Pending[T]:
        try:
            first = next(steps)
        except StopIteration as end:
            return ready(end.value)
        except Exception as error:  # noqa: BLE001 - raised where it is awaited, like a coroutine's
            steps.close()
            return failed(error)
        task = loop.create_task(self._run(steps, first))
        tasks = self._tasks.setdefault(loop, {})
        # A task that is cancelled before it has started must give up its turn too.
        task.add_done_callback(lambda _: tasks.pop(task, steps).close())
        tasks[task] = steps
        return outcome(task)

    async def _begin_in_loop[T](self, body: Callable[..., Steps[T]], *arguments: Any) -> T:
        return await self._begin(body, *arguments)

    async def _run[T](self, steps: Steps[T], step: Step) -> T:
        if inspect.getgeneratorstate(steps) == inspect.GEN_CLOSED:
            # The call was interrupted, and has given up its turn.
            raise asyncio.CancelledError
        try:
            while True:
                try:
                    result = await self._perform(step)
                except Exception as error:  # noqa: BLE001 - the operation decides
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
        except StopIteration as end:
            return end.value
        except NearCacheError as error:
            raise without_keys(error) from None
        finally:
            steps.close()

    async def _perform(self, step: Step) -> Any:
        if isinstance(step, Send):
            return await self._pool().send(step)
        if isinstance(step, Call):
            result = step.invoke()
            return await result if inspect.isawaitable(result) else result
        if step.signal is None:
            return await asyncio.sleep(step.seconds)
        return await wait_for(step.signal, step.seconds)


async def wait_for(signal: Signal, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    woken: asyncio.Future[None] = loop.create_future()
    wake = partial(loop.call_soon_threadsafe, woken.cancel)
    signal.waiters.append(wake)
    try:
        if not signal.is_set:
            await asyncio.wait([woken], timeout=seconds)
    finally:
        signal.waiters.remove(wake)


def without_keys(error: NearCacheError) -> NearCacheError:
    """What a task raises in this error's place, because the event loop logs a failure that nobody waits for."""
    is_ours = type(error).__module__ == NearCacheError.__module__
    stand_in = (type(error) if is_ours else NearCacheError)(describe(error))
    vars(stand_in)["original"] = error
    return stand_in


def mapped[T, U](body: Callable[..., Steps[T]], convert: Callable[[T], U]) -> Callable[..., Steps[U]]:
    def converted(*arguments: Any) -> Steps[U]:
        return convert((yield from body(*arguments)))

    return converted


async def ready[T](value: T) -> T:
    return value


async def failed(error: Exception) -> Any:
    raise error


async def outcome[T](task: asyncio.Task[T]) -> T:
    """Unlike `asyncio.shield`, this leaves a failure that nobody waits for to the event loop's exception handler."""
    await asyncio.wait([task])
    if not task.cancelled() and isinstance(error := task.exception(), NearCacheError):
        raise vars(error).get("original", error)
    return task.result()
