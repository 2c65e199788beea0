"""Relays between the caches and the nodes' standalone ports. The writer and the nodes do not go through them."""

import socket
import threading
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass

CHUNK_BYTES = 65536
PAUSE = 0.02
# Per pause. That is less than the heartbeats alone take, so a slow stream falls ever further behind, and is never silent.
SLOW_BYTES = 12


@dataclass(eq=False)
class Link:
    node: int
    client: socket.socket
    server: socket.socket
    is_stream: bool = False
    is_held: bool = False

    def cut(self):
        for end in (self.client, self.server):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def spawn(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


class Network:
    def __init__(self, ports):
        """Takes the standalone port of each node."""
        self.links = set()
        # Bytes to and from these nodes wait, and arrive late.
        self.silent = set()
        self.has_slow_streams = False
        # A reply that contains these bytes waits.
        self.held_text = None
        self._refused = ()
        self._ports = ports
        self._listeners = {node: socket.create_server(("127.0.0.1", 0)) for node in ports}
        self.addresses = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in self._listeners.values()]
        for node in ports:
            spawn(self._accept, node)

    def followed_nodes(self):
        return [link.node for link in self.links.copy() if link.is_stream]

    def held_replies(self):
        return sum(link.is_held for link in self.links.copy())

    @contextmanager
    def cut(self, nodes):
        """Ends the connections to these nodes, and each new one."""
        self._refused = nodes
        for link in self.links.copy():
            if link.node in nodes:
                link.cut()
        try:
            yield
        finally:
            self._refused = ()

    def close(self):
        for listener in self._listeners.values():
            with listener, suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)

    def _accept(self, node):
        with suppress(OSError):
            while True:
                client, _ = self._listeners[node].accept()
                spawn(self._relay, node, client)

    def _relay(self, node, client):
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self._ports[node])) as server:
            link = Link(node, client, server)
            self.links.add(link)
            if node not in self._refused:
                replies = spawn(self._carry, link, server, self._send_reply)
                self._carry(link, client, self._send_request)
                replies.join()
            self.links.remove(link)

    def _carry(self, link, source, send):
        with suppress(OSError):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(CHUNK_BYTES):
                while link.node in self.silent:
                    time.sleep(PAUSE)
                send(link, data)
        link.cut()

    def _send_request(self, link, data):
        link.is_stream |= b"\r\nACK\r\n" in data
        link.server.sendall(data)

    def _send_reply(self, link, data):
        while (text := self.held_text) and text in data:
            link.is_held = True
            time.sleep(PAUSE)
        link.is_held = False
        while data and link.is_stream and self.has_slow_streams:
            link.client.sendall(data[:SLOW_BYTES])
            data = data[SLOW_BYTES:]
            time.sleep(PAUSE)
        link.client.sendall(data)
