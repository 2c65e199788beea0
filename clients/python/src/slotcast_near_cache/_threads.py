"""The cache for threads: each caller carries out the steps of its own operation."""

import inspect
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Self

from ._base import BaseCache
from ._functions import Cached, check_name, key_function, wrap
from ._pools import Pool
from ._results import Read
from ._steps import Call, Command, Send, Step, Steps, clock


class NearCache(BaseCache):
    """Keeps values in this process until they change in the cluster. Share one between all threads, and do not modify its values."""

    def get(self, key: str) -> Any:
        """The key's value, or None."""
        return (self._memory.hit(key, clock()) or self.read(key)).value

    def get_many(self, keys: Iterable[str]) -> list[Any]:
        """A value or None for each key, in their order."""
        return [read.value for read in self._run(self._here().read_many, keys, None)]

    def get_or_load(self, key: str, loader: Callable[[], Any], *, ttl: float | None = None, stale_for: float | None = None) -> Any:
        """The key's value. If the cluster has none either, stores what `loader()` returns."""
        return (self._memory.hit(key, clock(), True, stale_for) or self.read(key, loader, ttl=ttl, stale_for=stale_for)).value

    def read(self, key: str, loader: Callable[[], Any] | None = None, *, ttl: float | None = None, stale_for: float | None = None) -> Read:
        """Like `get`, or with a loader like `get_or_load`, and also says where the value came from."""
        if entry := self._memory.hit(key, clock(), loader is not None, stale_for):
            return Read(entry.value, "near")
        return self._run(self._loads_here().read, key, loader, ttl, stale_for)

    def set(self, key: str, value: Any, *, ttl: float | None = None) -> None:
        """Writes the value to the cluster."""
        self.set_many({key: value}, ttl=ttl)

    def set_many(self, values: Mapping[str, Any], *, ttl: float | None = None) -> None:
        """Like `set` for each key, in shared round trips. It is not atomic."""
        self._run(self._writes_here().set_many, values, ttl)

    def delete(self, key: str) -> bool:
        """Removes the key everywhere, and says whether it existed. Loads that are under way will not be stored."""
        return bool(self.delete_many([key]))

    def delete_many(self, keys: Iterable[str]) -> int:
        """Like `delete` for each key. Returns how many existed."""
        return self._run(self._writes_here().delete_many, keys)

    def execute(self, commands: Iterable[Command], *, keys: Iterable[str] | None) -> list[Any]:
        """Sends commands that change `keys` (None: any key) at most once and without a fence. Returns their RESP2 replies."""
        return self._run(self._writes_here().execute, commands, keys)

    def cached[**P, T](
        self, name: str | None = None, *, key: Callable[..., str] | None = None, ttl: float | None = None, stale_for: float | None = None
    ) -> Callable[[Callable[P, T]], Cached[P, T]]:
        """Decorates a function, which becomes the loader of a key made from its name and arguments, or by `key` from the arguments."""
        check_name(name)

        def decorate(function: Callable[P, T]) -> Cached[P, T]:
            if inspect.iscoroutinefunction(function):
                raise TypeError("an async function needs an AsyncNearCache")
            key_of = key_function(function, name, key)

            def wrapper(*args: P.args, **kwargs: P.kwargs) -> Any:
                return self.get_or_load(key_of(*args, **kwargs), lambda: function(*args, **kwargs), ttl=ttl, stale_for=stale_for)

            return wrap(function, wrapper, key_of)

        return decorate

    def close(self) -> None:
        """Refuses new calls, waits for those under way, and disconnects. Raises `UncertainError` if a write among them fails."""
        try:
            self._run(self._here().close)
        finally:
            self._pool.close()
            self._engine.join_threads()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self) -> None:
        super()._start()
        self._pool = Pool(self._nodes, self._engine.patience)

    def _run[T](self, body: Callable[..., Steps[T]], *arguments: Any, fails_fast: bool = False) -> T:
        steps = self._engine.run(body, *arguments, fails_fast=fails_fast)
        try:
            return self._carry_out(steps)
        finally:
            steps.close()

    def _carry_out[T](self, steps: Steps[T]) -> T:
        try:
            step = next(steps)
            while True:
                try:
                    result = self._perform(step)
                except Exception as error:  # noqa: BLE001 - the operation decides
                    step = steps.throw(error)
                else:
                    step = steps.send(result)
        except StopIteration as end:
            return end.value

    def _perform(self, step: Step) -> Any:
        if isinstance(step, Send):
            return self._pool.send(step)
        if isinstance(step, Call):
            return step.invoke()
        if step.signal is None:
            return time.sleep(max(step.seconds, 0))
        return step.signal.wait(step.seconds)
