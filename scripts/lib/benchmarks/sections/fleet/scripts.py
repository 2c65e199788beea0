"""What a replayed subscriber sends and when: the output of `recording` and the input of replayer.py."""

import io
from dataclasses import dataclass, field
from typing import Any

import resp

Request = list[bytes]


@dataclass(frozen=True)
class Burst:
    """Requests that were sent together, `gap_s` after the connection's previous ones."""

    gap_s: float
    requests: list[Request]


@dataclass(frozen=True)
class Reconnection:
    """`pause_s` after losing its stream, a worker connected `step` addresses further on. The bursts end with its first proof."""

    pause_s: float
    step: int
    bursts: list[Burst]


@dataclass(frozen=True)
class Line:
    """A connection, `shift` addresses from the worker's first stream. It sends its `opening` once, and its `cycle` for ever."""

    shift: int
    opening: list[Burst]
    cycle: list[Burst]
    # Only a stream has any.
    reconnections: list[Reconnection] = field(default_factory=list)


# All connections of one worker.
Script = list[Line]


def is_invalidations(request: Request, *subcommands: bytes) -> bool:
    return len(request) > 1 and request[0].upper() == b"INVALIDATIONS" and request[1].upper() in subcommands


def without_positions(subscribe: Request) -> Request:
    return subscribe[: subscribe.index(b"FROM")] if b"FROM" in subscribe else subscribe


class Parser:
    """Finds whole RESP values in the chunks of a connection. An error is a `resp.ReplyError`, and a push a tuple."""

    def __init__(self) -> None:
        self.rest = b""

    def feed(self, chunk: bytes) -> list[Any]:
        data = self.rest + chunk
        reader = io.BytesIO(data)
        values = []
        end = 0
        try:
            while end < len(data):
                values.append(resp.parse(reader, self.build))
                end = reader.tell()
        except resp.Closed:
            pass
        self.rest = data[end:]
        return values

    @staticmethod
    def build(kind: str, value: Any) -> Any:
        if kind == ":":
            return int(value)
        if kind == "-":
            return resp.ReplyError(value.decode(errors="replace"))
        return tuple(value) if kind == ">" else value
