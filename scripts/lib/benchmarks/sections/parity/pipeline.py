"""Many requests at little cost to Python: they are sent as ready bytes, and their replies are searched instead of parsed."""

import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack

from resp import Connection, ReplyError, encode

# The replies to so many bytes of writes fit into the sockets' buffers, so a server never waits for a client that is still sending.
CHUNK_BYTES = 128 * 1024
TIMEOUT_S = 120
PING, PONG = encode("PING"), b"+PONG\r\n"


class Pipeline(Connection):
    """A connection on which a PING marks the end of each batch. No value may contain a line break."""

    def __init__(self, port: int) -> None:
        super().__init__(port, timeout=TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, requests: bytes) -> None:
        self.socket.sendall(requests + PING)

    def receive(self) -> bytes:
        """The replies to one batch. Raises if one of them is an error."""
        replies = bytearray(b"\n")
        while not replies.endswith(PONG):
            if not (received := self.socket.recv(CHUNK_BYTES)):
                raise ConnectionError(f"the server closed the connection after {bytes(replies[-200:])!r}")
            replies += received
        if (error := replies.find(b"\n-")) >= 0:
            raise ReplyError(replies[error + 2:].splitlines()[0].decode(errors="replace"))
        return bytes(replies[1:-len(PONG)])

    def exchange(self, requests: bytes) -> bytes:
        self.send(requests)
        return self.receive()


def chunks(requests: Iterable[bytes]) -> Iterator[bytes]:
    """Joins requests until they have `CHUNK_BYTES`."""
    chunk, size = [], 0
    for request in requests:
        chunk.append(request)
        size += len(request)
        if size >= CHUNK_BYTES:
            yield b"".join(chunk)
            chunk, size = [], 0
    if chunk:
        yield b"".join(chunk)


def send_to_all(ports: Sequence[int], requests: Iterable[bytes]) -> None:
    """Has every server execute the same requests, and closes the connections so that their buffers are freed."""
    with ExitStack() as stack:
        pipelines = [stack.enter_context(Pipeline(port)) for port in ports]
        for chunk in chunks(requests):
            for pipeline in pipelines:
                pipeline.send(chunk)
            for pipeline in pipelines:
                pipeline.receive()
