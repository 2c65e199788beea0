"""A Django cache backend. Its keys and values are those of Django's `RedisCache`, so each reads what the other has written.

The near cache holds the serialized values, and every read deserializes: callers never share an object.
"""

import copy
import functools
import logging
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async
from django.conf import ENVIRONMENT_VARIABLE, settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache, default_key_func
from django.core.cache.backends.redis import RedisSerializer
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string
from redis.lock import Lock

from ._codecs import BYTES
from ._django_lock import StoreLock
from ._django_store import Store
from ._errors import ConfigurationError, DecodeError, RefusedError, UnavailableError, describe, logger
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
# The cluster's errors. A value that cannot be deserialized is the application's, as in django-redis.
IGNORABLE = (UnavailableError, RefusedError, ConfigurationError)
KEYS_PER_SCAN = 1000

# Django makes a backend for each thread and each ASGI request. Those with equal settings share a near cache, until the process ends.
NEAR_CACHES: list[tuple[object, NearCache]] = []


def shared_near_cache(addresses: list[str], options: dict[str, Any]) -> NearCache:
    """Takes no lock, which a fork could copy while it is held. Threads that race all use the first cache; the others never connect."""
    wanted = (addresses, options)
    if not any(known == wanted for known, _ in NEAR_CACHES):
        NEAR_CACHES.append((wanted, NearCache(addresses, codec=BYTES, **options)))
    return next(cache for known, cache in NEAR_CACHES if known == wanted)


def setting(name: str, default: Any) -> Any:
    """A backend also works in a program that has no settings."""
    return getattr(settings, name, default) if settings.configured or os.environ.get(ENVIRONMENT_VARIABLE) else default


def ignorable[**P](method: Callable[P, Any]) -> Callable[P, Any]:
    """With IGNORE_EXCEPTIONS, the method returns None for an error of the cluster."""

    @functools.wraps(method)
    def guarded(*args: P.args, **kwargs: P.kwargs) -> Any:
        try:
            return method(*args, **kwargs)
        except IGNORABLE as error:
            backend: Any = args[0]
            return backend._ignore(error)

    return guarded


def escaped(text: object) -> str:
    return re.sub(r"[*?\[\\]", r"\\\g<0>", str(text))


def refuse_client(client: object) -> None:
    if client is not None:
        raise TypeError("SlotcastCache uses its own connections, and takes no client")


class DefaultFailedError(Exception):
    """Ends a shared load whose callable has raised. That exception belongs to one request, and the others call their own."""


class SlotcastCache(BaseCache):
    """Django calls `close` after each request, so it is left to do nothing."""

    def __init__(self, location: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        # Not DJANGO_REDIS_IGNORE_EXCEPTIONS: a site may have set that for another alias, and count on this one's errors.
        self._ignores_errors = bool(options.pop("IGNORE_EXCEPTIONS", False))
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
        self._store = Store(self.near_cache, fails_fast=self._ignores_errors)
        if "prefixes" not in options:
            has_default_keys = self.key_func is default_key_func and not self._overrides("make_key", "make_and_validate_key")
            self.near_cache._expect_prefix(f"{self.key_prefix}:" if has_default_keys else "")

    def get_backend_timeout(self, timeout: float | None = DEFAULT_TIMEOUT) -> int | None:
        """Whole seconds from now: 0 for a key that expires at once, None for one that never does."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(int(seconds), 0)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version)
        try:
            data = self._store.get(name)
        except IGNORABLE as error:
            self._ignore(error)
            return default
        return self._loads(name, data, default)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = self._by_name(keys, version)
        return self._loads_many(names, self._fetch(list(names)))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        try:
            return self._store.get(self.make_and_validate_key(key, version)) is not None
        except IGNORABLE as error:
            self._ignore(error)
            return False

    def get_or_set(self, key: Any, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        if not self._is_load(default, timeout):
            return super().get_or_set(key, default, timeout, version)
        value = self.get(key, self._missing_key, version=version)
        return self._load(key, default, timeout, version) if value is self._missing_key else value

    @ignorable
    def set(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._write({self.make_and_validate_key(key, version): self._dumps(value)}, timeout)

    def set_many(self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        try:
            if data:
                self._write({self.make_and_validate_key(key, version): self._dumps(value) for key, value in data.items()}, timeout)
        except IGNORABLE as error:
            self._ignore(error)
            return list(data)
        return []

    @ignorable
    def add(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        data = self._dumps(value)
        if ttl := self._ttl(timeout):
            return self._store.add(name, data, ttl)
        return not self._store.change(name, "EXISTS", name, may_repeat=True)

    @ignorable
    def touch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        seconds = self.get_backend_timeout(timeout)
        if seconds is None:
            # PERSIST gives the same reply for an absent key and for one without a TTL.
            return self._store.change(name, "GETEX", name, "PERSIST") is not None
        return bool(self._store.change(name, "EXPIRE", name, seconds) if seconds else self._store.delete_many([name]))

    @ignorable
    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        name = self.make_and_validate_key(key, version)
        total = self._store.change(name, "EVAL", INCREMENT_EXISTING, 1, name, str(delta))
        if total is None:
            raise ValueError(f"Key '{name}' not found.")
        return int(total)

    @ignorable
    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Moves the cluster's value, not this process's copy. A value that is written under the old version meanwhile stays."""
        version = self.version if version is None else version
        old = self.make_and_validate_key(key, version)
        new = self.make_and_validate_key(key, version + delta)
        fence, data = self._store.ask(("VERSION", old), ("GET", old))
        if not data:
            raise ValueError(f"Key '{key}' not found")
        if new != old:
            self._write({new: data}, DEFAULT_TIMEOUT)
        self._store.change(old, "DELEX", old, "IFVERSION", fence, may_repeat=True)
        return version + delta

    @ignorable
    def delete(self, key: Any, version: int | None = None) -> bool:
        return bool(self._store.delete_many([self.make_and_validate_key(key, version)]))

    @ignorable
    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        if names := self._by_name(keys, version):
            self._store.delete_many(names)

    @ignorable
    def clear(self) -> Any:
        """Empties the whole database and returns True, as `RedisCache` does."""
        self._store.change(None, "FLUSHDB")
        return True

    # These three have the signatures and meanings that they have in django-redis.

    @ignorable
    def delete_pattern(
        self, pattern: str, version: int | None = None, prefix: str | None = None, client: None = None, itersize: int | None = None
    ) -> int:
        """Removes the keys that match a glob pattern, and returns their number."""
        refuse_client(client)
        literal = copy.copy(self)
        literal.key_prefix = escaped(self.key_prefix if prefix is None else prefix)
        literal.version = self.version if version is None else version
        if isinstance(literal.version, str):
            literal.version = escaped(literal.version)
        names = literal.make_key(pattern)
        return self._store.delete_matching(names, itersize or setting("DJANGO_REDIS_SCAN_ITERSIZE", KEYS_PER_SCAN))

    @ignorable
    def ttl(self, key: Any, version: int | None = None, client: None = None) -> int | None:
        """The seconds that the key has left: 0 if it is absent, None if it never expires."""
        refuse_client(client)
        [seconds] = self._store.ask(("TTL", self.make_and_validate_key(key, version)))
        return None if seconds == -1 else max(seconds, 0)

    def lock(
        self,
        key: Any,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        client: None = None,
        thread_local: bool = True,
    ) -> Lock:
        """redis-py's lock on this key. It raises the cluster's errors, whatever IGNORE_EXCEPTIONS says."""
        refuse_client(client)
        waits = {"sleep": sleep, "blocking": blocking, "blocking_timeout": blocking_timeout}
        return StoreLock(self._store, self.make_key(key, version), timeout=timeout, thread_local=thread_local, **waits)

    # Django's own async methods go to a thread even for a hit. Those of 5.2 also make one call per key, and increment by a read and a write.

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version)
        return self._loads(name, (await self._read([name]))[name], default)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names = self._by_name(keys, version)
        return self._loads_many(names, await self._read(list(names)))

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        name = self.make_and_validate_key(key, version)
        return (await self._read([name]))[name] is not None

    async def aget_or_set(self, key: Any, default: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        value = await self.aget(key, self._missing_key, version=version)
        if value is not self._missing_key:
            return value
        if not self._is_load(default, timeout) or self._overrides("aadd"):
            value = default() if callable(default) else default
            await self.aadd(key, value, timeout=timeout, version=version)
            return await self.aget(key, value, version=version)

        async def in_the_loop() -> Any:
            return default()

        return await sync_to_async(self._load)(key, async_to_sync(in_the_loop), timeout, version)

    async def aset_many(self, data: Mapping[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await sync_to_async(self.incr_version)(key, delta, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def _read(self, names: list[str]) -> dict[str, bytes | None]:
        found = {name: read.value for name in names if (read := self.near_cache.peek(name))}
        if missing := [name for name in names if name not in found]:
            found |= await sync_to_async(self._fetch)(missing)
        return found

    def _fetch(self, names: list[str]) -> dict[str, bytes | None]:
        try:
            return dict(zip(names, self._store.get_many(names)))
        except IGNORABLE as error:
            self._ignore(error)
            return dict.fromkeys(names)

    def _is_load(self, default: Any, timeout: float | None) -> bool:
        """A subclass's `add` may store another format than a load would."""
        return callable(default) and bool(self._ttl(timeout)) and not self._overrides("add")

    def _load(self, key: Any, default: Callable[[], Any], timeout: float | None, version: int | None) -> Any:
        name = self.make_and_validate_key(key, version)
        failures = []

        def loader() -> bytes | None:
            try:
                return self._dumps(default()) or None
            except Exception as error:  # noqa: BLE001 - raised below
                failures.append(error)
            raise DefaultFailedError

        data = None
        try:
            data = self._store.load(name, loader, self._ttl(timeout)).value
        except DefaultFailedError:
            pass
        except IGNORABLE as error:
            self._ignore(error)
        if failures and data is None:
            raise failures.pop()
        if data is None:
            return default()
        # As in Django's own method, a value that has overtaken the load is the result.
        value = self.get(key, self._missing_key, version=version)
        return self._loads(name, data) if value is self._missing_key else value

    def _write(self, data: Mapping[str, bytes], timeout: float | None) -> None:
        if ttl := self._ttl(timeout):
            self._store.set_many(data, ttl)
        else:
            self._store.delete_many(data)

    def _ttl(self, timeout: float | None) -> float:
        seconds = self.get_backend_timeout(timeout)
        return FOREVER if seconds is None else seconds

    def _ignore(self, error: Exception) -> None:
        """Raises the error, unless IGNORE_EXCEPTIONS is set. A traceback would name the key, so none is logged."""
        if not self._ignores_errors:
            raise error
        if setting("DJANGO_REDIS_LOG_IGNORED_EXCEPTIONS", False):
            logging.getLogger(setting("DJANGO_REDIS_LOGGER", logger.name)).error("Exception ignored: %s", describe(error))
        engine = self.near_cache._here()
        if isinstance(error, ConfigurationError):
            engine.warn("the cache cannot work", error)
        else:
            engine.memory.stats.errors += 1

    def _overrides(self, *methods: str) -> bool:
        return any(getattr(type(self), method) is not getattr(SlotcastCache, method) for method in methods)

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
