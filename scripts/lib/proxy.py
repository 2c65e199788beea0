"""A TCP proxy that a test can make fail. A subclass overrides `pass_requests` or `pass_replies` to hold, change or lose bytes."""

import itertools
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from loopback import HOST
from resp import read_requests

CHUNK_BYTES = 1 << 16


def spawn(function: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def hang_up(end: socket.socket, how: int = socket.SHUT_RDWR) -> None:
    """Unlike `close`, this wakes a thread that waits on the socket."""
    with suppress(OSError):
        end.shutdown(how)


def listen(serve: Callable[[socket.socket], None]) -> socket.socket:
    """Serves each connection in a thread of its own, and closes it afterwards."""
    listener = socket.create_server((HOST, 0))

    def session(client: socket.socket) -> None:
        with client, suppress(OSError):
            serve(client)

    def accept() -> None:
        with listener, suppress(OSError):
            while True:
                spawn(session, listener.accept()[0])

    spawn(accept)
    return listener


def mock(answer: Callable[[list[bytes]], bytes]) -> str:
    """The address of a server that sends these bytes for a request's words."""

    def serve(client: socket.socket) -> None:
        for words in read_requests(client):
            client.sendall(answer(words))

    return f"{HOST}:{listen(serve).getsockname()[1]}"


@dataclass(eq=False)
class Link:
    """One connection through the proxy. Each direction has a thread, which may block."""

    client: socket.socket
    server: socket.socket
    is_cut: bool = False

    def cut(self) -> None:
        """The server hears of it when `pass_requests` returns."""
        self.is_cut = True
        hang_up(self.client)


class Proxy:
    """New connections go to the ports in turn."""

    def __init__(self, *ports: int) -> None:
        self.targets = itertools.cycle(ports)
        self.links: set[Link] = set()
        self.is_cut = False
        self.flowing = threading.Event()
        self.flowing.set()
        self.listener = listen(self.serve)
        self.port: int = self.listener.getsockname()[1]
        self.address = f"{HOST}:{self.port}"
        self.url = f"redis://{self.address}"

    def cut(self) -> None:
        """Ends all connections, and each new one."""
        self.is_cut = True
        for link in self.links.copy():
            link.cut()
        self.flowing.set()

    def freeze(self) -> None:
        """Chunks wait in both directions, and arrive late."""
        self.flowing.clear()

    def mend(self) -> None:
        self.is_cut = False
        self.flowing.set()

    def close(self) -> None:
        hang_up(self.listener)
        self.cut()

    def chunks(self, source: socket.socket) -> Iterator[bytes]:
        with suppress(OSError):
            while chunk := source.recv(CHUNK_BYTES):
                self.flowing.wait()
                yield chunk
            self.flowing.wait()

    def requests(self, link: Link) -> Iterator[bytes]:
        """The client's chunks. Those that a cut overtakes are lost."""
        return itertools.takewhile(lambda _: not link.is_cut, self.chunks(link.client))

    def pass_requests(self, link: Link) -> None:
        for chunk in self.requests(link):
            link.server.sendall(chunk)

    def pass_replies(self, link: Link) -> None:
        """The client's connection ends when this returns."""
        for chunk in self.chunks(link.server):
            link.client.sendall(chunk)

    def serve(self, client: socket.socket) -> None:
        if self.is_cut:
            return
        with socket.create_connection((HOST, next(self.targets))) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            link = Link(client, server)
            self.links.add(link)
            # A cut may have begun while the server was accepting.
            if self.is_cut:
                link.cut()
            replies = spawn(self.carry, self.pass_replies, link, client, socket.SHUT_RDWR)
            self.carry(self.pass_requests, link, server, socket.SHUT_WR)
            replies.join()
            self.links.remove(link)

    @staticmethod
    def carry(direction: Callable[[Link], None], link: Link, receiver: socket.socket, how: int) -> None:
        try:
            with suppress(OSError):
                direction(link)
        finally:
            hang_up(receiver, how)
