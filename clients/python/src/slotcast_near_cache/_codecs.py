"""Values as bytes. In every language's near cache the empty string means "the source has no value"."""

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from ._errors import DecodeError


class Codec(NamedTuple):
    """A format, such as `Codec(pickle.dumps, pickle.loads)`. It sees neither None nor the empty string."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


# NaN is not JSON, and other languages could not read it.
JSON = Codec(lambda value: json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode(), json.loads)
BYTES = Codec(lambda value: value, lambda data: data)


def encode(codec: Codec, value: Any) -> bytes:
    if value is None:
        return b""
    data = codec.encode(value)
    if not isinstance(data, bytes):
        raise TypeError(f"the codec must give bytes, not {type(data).__name__}")
    if not data:
        raise ValueError("the codec gave an empty string, which stands for None")
    return data


def decode(codec: Codec, key: str, data: bytes | None) -> Any:
    try:
        return codec.decode(data) if data else None
    except Exception as error:
        raise DecodeError(f"the value of {key!r} cannot be decoded ({error}): delete the key, or pass the codec that wrote it") from error
