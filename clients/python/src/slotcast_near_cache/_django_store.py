"""The calls of the Django backend on its near cache, some of which `NearCache` does not offer."""

import asyncio
import fnmatch
import glob
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from ._results import Read
from ._steps import Command, clock
from ._threads import NearCache

# A pattern's escaped character, the rest from its first set of characters, or any other character.
PATTERN_TOKEN = re.compile(r"\\.|\[.*|.", re.DOTALL)


class Store:
    """Aliases that share a near cache differ in `fails_fast`: with it, a call sends nothing while the cluster is known to be down."""

    def __init__(self, cache: NearCache, fails_fast: bool) -> None:
        self._cache = cache
        self._run = partial(cache._run, fails_fast=fails_fast)

    def get(self, key: str) -> bytes | None:
        entry = self._cache._memory.hit(key, clock())
        return entry.value if entry else self.get_many([key])[0]

    def get_many(self, keys: Iterable[str]) -> list[bytes | None]:
        return [read.value for read in self._run(self._cache._here().read_many, keys, None)]

    def load(self, key: str, loader: Callable[[], bytes | None], ttl: float) -> Read:
        """A caller that blocks an event loop waits for no other load: that of `aget_or_set` needs the loop for its callable."""
        return self._run(self._cache._loads_here().read, key, loader, ttl, None, not is_in_event_loop())

    def set_many(self, values: Mapping[str, bytes], ttl: float) -> None:
        self._run(self._cache._writes_here().set_many, values, ttl)

    def add(self, key: str, data: bytes, ttl: float) -> bool:
        return self._run(self._cache._writes_here().add, key, data, ttl)

    def delete_many(self, keys: Iterable[str]) -> int:
        return self._run(self._cache._writes_here().delete_many, keys)

    def change(self, key: str | None, *command: str | bytes | int, may_repeat: bool = False) -> Any:
        """With None, the command may change any key."""
        return self._run(self._cache._writes_here().execute, [command], None if key is None else [key], may_repeat)[0]

    def ask(self, *commands: Command) -> list[Any]:
        """Reads from the cluster, whatever the near cache holds."""
        return self._run(self._cache._writes_here().execute, commands, [], True)

    def delete_matching(self, pattern: str, keys_per_scan: int) -> int:
        removed = 0
        cursor = b"0"
        # The scan finds neither a key that is being loaded, nor one that has just gone and still has an entry.
        forget = partial(self._run, self._cache._writes_here().forget, may_match(pattern))
        try:
            forget()
            while True:
                [(cursor, found)] = self.ask(("SCAN", cursor, "MATCH", pattern, "COUNT", keys_per_scan))
                texts = [key.decode() for key in found if is_text(key)]
                removed += self.delete_many(texts)
                removed += sum(self.ask(("DEL", key))[0] for key in found if not is_text(key))
                if cursor == b"0":
                    return removed
        finally:
            forget()


def is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def is_text(key: bytes) -> bool:
    return key.decode(errors="replace").encode() == key


def may_match(pattern: str) -> Callable[[str], object]:
    """Accepts all keys that the server's pattern does, and a few more: the server compares bytes, and has sets of its own."""
    tokens = PATTERN_TOKEN.findall(pattern)
    return re.compile(fnmatch.translate("".join("*" if token[0] in "*?[" else glob.escape(token[-1]) for token in tokens))).match
