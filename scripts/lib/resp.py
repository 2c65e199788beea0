"""RESP over a socket: what tests and benchmarks themselves ask servers, independent of every client under test."""

import itertools
import socket
from contextlib import suppress

# Requests of a pipeline that are sent before their replies are read.
BATCH = 1000


class Closed(ConnectionError):
    """The other side has closed the connection before the end of a value."""


class ReplyError(Exception):
    """An error reply of the server, text without the leading `-`."""


def parse(reader, build=lambda kind, value: value):
    """Reads one value of RESP2 or RESP3. `build` makes it and each element from the type's character and bytes, a list or None."""
    line = reader.readline()
    if not line.endswith(b"\r\n"):
        raise Closed("the node closed the connection")
    kind = chr(line[0])
    rest = line[1:-2]
    if kind in "+-:_#,(":
        return build(kind, rest)
    if kind not in "$=*~>%":
        raise ConnectionError(f"not RESP: {line!r}")
    length = int(rest)
    if length == -1:
        return build(kind, None)
    if kind not in "$=":
        return build(kind, [parse(reader, build) for _ in range(2 * length if kind == "%" else length)])
    text = reader.read(length + 2)
    if len(text) < length + 2:
        raise Closed("the node closed the connection")
    return build(kind, text[:-2])


def read_requests(client):
    """The words of each whole request that comes from a socket."""
    with client.makefile("rb") as reader, suppress(Closed):
        while True:
            yield parse(reader)


class Connection:
    """One blocking connection to one node. Follows no redirects and keeps no state: what the node says is what you get."""

    def __init__(self, port, host="127.0.0.1", timeout=20.0):
        self.socket = socket.create_connection((host, port), timeout=timeout)
        self.reader = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.reader.close()
        self.socket.close()

    def call(self, *words):
        """Sends one command; gives str (lossy UTF-8), int, None or list; raises ReplyError."""
        self.send(encode(*words))
        return self.read()

    def send(self, raw):
        self.socket.sendall(raw)

    def pipeline(self, requests):
        """The replies to any number of requests."""
        replies = []
        rest = iter(requests)
        while batch := list(itertools.islice(rest, BATCH)):
            self.send(b"".join(encode(*words) for words in batch))
            replies += [self.read() for _ in batch]
        return replies

    def read(self):
        reply = self.element()
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def element(self):
        """Like `read`, but an error is a value, as it is inside an array (EXEC)."""
        return parse(self.reader, self.build)

    def build(self, kind, value):
        """A subclass overrides this to get replies in another form, or in RESP3."""
        if kind not in "$+:*-":
            raise ConnectionError(f"not RESP2: {kind}{value!r}")
        if value is None or kind == "*":
            return value
        if kind == ":":
            return int(value)
        text = value.decode(errors="replace")
        return ReplyError(text) if kind == "-" else text


def ask(port, *words, timeout=20.0):
    """One command, on a connection of its own."""
    with Connection(port, timeout=timeout) as connection:
        return connection.call(*words)


def encode(*words):
    """One request as an array of bulk strings."""
    words = [w if isinstance(w, bytes) else str(w).encode() for w in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


def fields(text):
    """`name:value` lines (INFO, CLUSTER INFO) as a dict."""
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
