"""A Django cache backend. Its keys and values are those of Django's `RedisCache`, so each reads what the other has written.

The near cache holds the serialized values, and every read deserializes: callers never share an object.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.cache.backends.redis import RedisSerializer
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from ._codecs import BYTES
from ._errors import ConfigurationError, DecodeError
from ._options import FOREVER
from ._threads import NearCache

__all__ = ["SlotcastCache"]

# The sum is returned as text, because Lua would round a number above 2^53.
INCREMENT_EXISTING = """
if redis.call('exists', KEYS[1]) == 0 then return false end
redis.call('incrby', KEYS[1], ARGV[1])
return redis.call('get', KEYS[1])
"""
# Options of the near cache that Django's API leaves no room for, and what to set instead.
REPLACED_OPTIONS = {"ttl": "TIMEOUT", "codec": "the option 'serializer'"}

# Django makes a backend for each thread and each ASGI request. Those with equal settings share a near cache, until the process ends.
NEAR_CACHES: list[tuple[object, NearCache]] = []


def shared_near_cache(addresses: list[str], options: dict[str, Any]) -> NearCache:
    """Takes no lock, which a fork could copy while it is held. Threads that race all use the first cache; the others never connect."""
    wanted = (addresses, options)
    if not any(settings == wanted for settings, _ in NEAR_CACHES):
        NEAR_CACHES.append((wanted, NearCache(addresses, codec=BYTES, **options)))
    return next(cache for settings, cache in NEAR_CACHES if settings == wanted)


class SlotcastCache(BaseCache):
    """Django calls `close` after each request, so it is left to do nothing."""

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        serializer = options.pop("serializer", None) or RedisSerializer
        if isinstance(serializer, str):
            serializer = import_string(serializer)
        self._serializer: Any = serializer() if callable(serializer) else serializer
        for name, replacement in REPLACED_OPTIONS.items():
            if name in options:
                raise ImproperlyConfigured(f"SlotcastCache has no option {name!r}: use {replacement}")
        addresses = re.split("[;,]", location) if isinstance(location, str) else location
        try:
            self.near_cache = shared_near_cache([address.strip() for address in addresses], options)
        except (ConfigurationError, TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the LOCATION or OPTIONS of SlotcastCache are wrong: {error}") from error

    def get_backend_timeout(self, timeout: float | None = DEFAULT_TIMEOUT) -> int | None:
        """Whole seconds from now: 0 for a key that expires at once, None for one that never does."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(int(seconds), 0)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version)
        return self._loads(name, self.near_cache.get(name), default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = self._by_name(keys, version)
        return self._loads_many(names, dict(zip(names, self.near_cache.get_many(names))))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self.near_cache.get(self.make_and_validate_key(key, version)) is not None

    def set(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._write({key: value}, timeout, version)

    def set_many(self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        if data:
            self._write(data, timeout, version)
        return []

    def add(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        data = self._dumps(value)
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            return not self._execute(name, ("EXISTS", name))
        expiry = () if seconds is None else ("EX", seconds)
        return bool(self._execute(name, ("SET", name, data, "NX", *expiry)))

    def touch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        seconds = self.get_backend_timeout(timeout)
        if seconds is None:
            # PERSIST gives the same reply for an absent key and for one without a TTL.
            return self._execute(name, ("GETEX", name, "PERSIST")) is not None
        return bool(self._execute(name, ("EXPIRE", name, seconds)))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        name = self.make_and_validate_key(key, version)
        total = self._execute(name, ("EVAL", INCREMENT_EXISTING, 1, name, str(delta)))
        if total is None:
            raise ValueError(f"Key '{name}' not found.")
        return int(total)

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self.near_cache.delete(self.make_and_validate_key(key, version))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        if names := self._by_name(keys, version):
            self.near_cache.delete_many(names)

    def clear(self) -> Any:
        """Empties the whole database and returns True, as `RedisCache` does."""
        self.near_cache.execute([("FLUSHDB",)], keys=None)
        return True

    # Django's own async methods go to a thread even for a hit, make one call per key, and increment by a read and a write.

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version)
        return self._loads(name, (await self._read([name]))[name], default)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = self._by_name(keys, version)
        return self._loads_many(names, await self._read(list(names)))

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        return (await self._read([name]))[name] is not None

    async def aset_many(self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def _read(self, names: list[str]) -> dict[str, bytes | None]:
        found = {name: read.value for name in names if (read := self.near_cache.peek(name))}
        if missing := [name for name in names if name not in found]:
            found.update(zip(missing, await sync_to_async(self.near_cache.get_many)(missing)))
        return found

    def _write(self, values: Mapping[Any, Any], timeout: float | None, version: int | None) -> None:
        data = {self.make_and_validate_key(key, version): self._dumps(value) for key, value in values.items()}
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            self.near_cache.delete_many(data)
        else:
            self.near_cache.set_many(data, ttl=FOREVER if seconds is None else seconds)

    def _execute(self, name: str, command: Sequence[str | bytes | int]) -> Any:
        [reply] = self.near_cache.execute([command], keys=[name])
        return reply

    def _by_name(self, keys: Iterable[Any], version: int | None) -> dict[str, Any]:
        """The caller's keys, by their names in the cluster."""
        return {self.make_and_validate_key(key, version): key for key in keys}

    def _dumps(self, value: Any) -> bytes:
        """A serializer may return whatever redis-py can send. Django's returns integers unchanged, for INCRBY."""
        data = self._serializer.dumps(value)
        return str(data).encode() if isinstance(data, str | int | float) else bytes(data)

    def _loads(self, name: str, data: bytes | None, default: Any = None) -> Any:
        try:
            return default if data is None else self._serializer.loads(data)
        except Exception as error:
            raise DecodeError(f"the value of {name!r} cannot be deserialized ({error!r}): delete the key, or change VERSION") from error

    def _loads_many(self, names: dict[str, Any], found: dict[str, bytes | None]) -> dict[Any, Any]:
        return {key: self._loads(name, found[name]) for name, key in names.items() if found[name] is not None}
