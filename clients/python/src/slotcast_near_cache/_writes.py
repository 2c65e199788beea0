"""Writes as steps. Each takes its place in the order before it first yields."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from ._codecs import encode
from ._engine import Engine, checked_keys
from ._errors import NearCacheError, UnavailableError, UncertainError
from ._fence import Write, write_absent, write_all
from ._operation import Operation
from ._requests import checked
from ._steps import Command, Steps, Wait, clock
from ._turns import Turn


class Writes:
    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._options = engine.options

    def set_many(self, operation: Operation, values: Mapping[str, Any], ttl: float | None) -> Steps[None]:
        ttl = self._options.ttl_or(ttl)
        yield from self._write(operation, [Write(key, encode(self._options.codec, values[key]), ttl) for key in checked_keys(values)])

    def delete_many(self, operation: Operation, keys: Iterable[str]) -> Steps[int]:
        return (yield from self._write(operation, [Write(key) for key in dict.fromkeys(checked_keys(keys))]))

    def add(self, operation: Operation, key: str, data: bytes, ttl: float) -> Steps[bool]:
        """Writes only if the key is absent, and says whether it was."""
        operation.is_writing = True
        turn = self._engine.join(operation, Turn(checked_keys([key]), clock(), is_write=True))
        requests = yield from self._engine.begin(operation, turn)
        is_added = yield from write_absent(requests, Write(key, data, ttl))
        operation.is_writing = False
        return is_added

    def execute(
        self, operation: Operation, commands: Iterable[Command], keys: Iterable[str] | None, may_repeat: bool = False
    ) -> Steps[list[Any]]:
        commands = list(commands)
        if not all(map(is_command, commands)):
            raise TypeError("a command must be a list or tuple of str, bytes and numbers")
        changed = self._engine.busy_keys() if keys is None else checked_keys(keys)
        operation.is_writing = True
        turn = self._engine.join(operation, Turn(dict.fromkeys(changed), clock(), is_write=True))
        requests = yield from self._engine.begin(operation, turn)
        if keys is None:
            operation.defer(self._engine.memory.drop_all)
        replies = yield from requests.send(commands, may_repeat=may_repeat)
        replies = [checked(reply, command[0]) for command, reply in zip(commands, replies)]
        operation.is_writing = False
        return replies

    def forget(self, operation: Operation, is_changed: Callable[[str], object]) -> Steps[None]:
        """Treats these keys as written by this cache, also those that have only an entry or a load here."""
        operation.defer(partial(self._engine.memory.drop_keys, is_changed, is_own_write=True))
        yield from ()

    def _write(self, operation: Operation, writes: list[Write]) -> Steps[int]:
        """Returns how many keys it has removed."""
        called = clock()
        done: list[Write] = []
        operation.is_writing = True
        try:
            while writes:
                fenced = {write.key: write for write in writes}
                turn = Turn(fenced, called, is_write=True, fenced=fenced)
                done += yield from self._take_turn(operation, turn)
                writes = []
                for key in turn.successors:
                    if (yield from self._is_overwritten(turn, key)):
                        done.append(Write(key))
                    else:
                        writes.append(Write(key, fenced[key].data, fenced[key].ttl))
        except UnavailableError as error:
            if done:
                raise UncertainError(f"only some of the keys have been written: {error}") from error
            raise
        operation.is_writing = False
        return sum(write.has_removed for write in done)

    def _take_turn(self, operation: Operation, turn: Turn) -> Steps[list[Write]]:
        """Makes and returns the writes that no successor has taken over."""
        engine = self._engine
        engine.join(operation, turn)
        try:
            requests = yield from engine.begin(operation, turn)
            own = [write for write in turn.fenced.values() if write.key not in turn.successors]
            yield from write_all(requests, own)
        except NearCacheError as error:
            turn.error = error
            raise
        turn.has_written = True
        operation.is_writing = bool(turn.successors)
        engine.end_write(turn)
        yield from engine.read_back(operation, turn, [write.key for write in own if write.data is not None])
        engine.leave(turn)
        return own

    def _is_overwritten(self, turn: Turn, key: str) -> Steps[bool]:
        """If the successor has failed, a thread sends its own write after all. A task cannot: its place in the order is gone."""
        last = turn
        while key in last.successors:
            last = last.successors[key]
            if not last.write_is_over.is_set:
                yield Wait(turn.called + self._options.timeout + self._engine.patience - clock(), last.write_is_over)
            if not last.write_is_over.is_set and key not in last.successors:
                raise UnavailableError("the cluster has not answered the other writes of this key in time")
        if not last.has_written and self._engine.is_ordered:
            raise last.error or UncertainError("a later write of the key, which took this one's place, was interrupted")
        return last.has_written


def is_command(words: object) -> bool:
    if not isinstance(words, list | tuple) or not words:
        return False
    return all(isinstance(word, str | bytes | int | float) and not isinstance(word, bool) for word in words)
