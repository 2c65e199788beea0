"""The keys of a decorated function's calls. They are the same in every process, and differ whenever the arguments do."""

import datetime
import enum
import functools
import hashlib
import inspect
from annotationlib import Format
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Protocol
from uuid import UUID

# Their repr holds their type and their whole value. That of a subclass need not.
PLAIN_TYPES = {type(None), bool, int, float, str, bytes, Decimal, UUID, datetime.date, datetime.timedelta}


class Cached[**P, R](Protocol):
    """A function whose results are cached."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R: ...

    def __get__(self, instance: object, owner: type | None = None) -> Cached[..., R]: ...

    def key(self, *args: P.args, **kwargs: P.kwargs) -> str:
        """The key of this call, to pass to `delete` or `set`."""


def key_function(function: Callable[..., Any], name: str | None, key: Callable[..., str] | None) -> Callable[..., str]:
    if key:
        return key if name is None else lambda *args, **kwargs: f"{name}:{key(*args, **kwargs)}"
    if name is None:
        if not inspect.isfunction(function) or "<" in function.__qualname__:
            raise TypeError(f"other functions may have the name of {function!r}: give cached() a name or a key")
        name = f"{function.__module__}.{function.__qualname__}"
    # An annotation may name a class that is defined later, or imported only for the type checker.
    signature = inspect.signature(function, annotation_format=Format.FORWARDREF)

    def key_of(*args: Any, **kwargs: Any) -> str:
        call = signature.bind(*args, **kwargs)
        call.apply_defaults()
        return f"{name}:{hashlib.sha256(canonical(dict(call.arguments)).encode()).hexdigest()}"

    return key_of


def canonical(value: Any) -> str:
    kind = type(value)
    if kind in PLAIN_TYPES:
        return ascii(value)
    if kind in (datetime.datetime, datetime.time):
        parts = [value.isoformat(), ascii(str(value.tzinfo))]
    elif isinstance(value, enum.Enum):
        parts = [canonical(value.name or value.value)]
    elif kind in (list, tuple):
        parts = [canonical(item) for item in value]
    elif kind in (dict, frozendict):
        # A function can see the order of a dict, so that is part of the key.
        parts = [canonical(item) for item in value.items()]
    elif kind in (set, frozenset):
        parts = sorted(map(canonical, value))
    else:
        raise TypeError(f"an argument of type {kind.__qualname__} cannot be part of a key: give cached() a key function")
    return f"{kind.__module__}.{kind.__qualname__}({','.join(parts)})"


def check_name(name: object) -> None:
    if name is not None and not isinstance(name, str):
        raise TypeError("write @cache.cached() with parentheses; its argument is a name")


def wrap(function: Callable[..., Any], wrapper: Any, key_of: Callable[..., str]) -> Any:
    functools.update_wrapper(wrapper, function)
    wrapper.key = key_of
    return wrapper
