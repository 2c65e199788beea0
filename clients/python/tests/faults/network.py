"""Relays between the caches and the nodes' standalone ports. The writer and the nodes do not go through them."""

import queue
import time
from contextlib import contextmanager

from proxy import Proxy, spawn

PAUSE = 0.02
# A slow stream takes so many times as long. It falls ever further behind, while its heartbeats stay less than the bound apart.
SLOWDOWN = 1.7


class Relay(Proxy):
    def __init__(self, network, port):
        self.network = network
        self.streams = set()
        self.held = set()
        super().__init__(port)

    def pass_requests(self, link):
        try:
            for data in self.requests(link):
                if b"\r\nSUBSCRIBE\r\n" in data:
                    self.streams.add(link)
                link.server.sendall(data)
        finally:
            self.streams.discard(link)

    def arrivals(self, link):
        """The server's chunks with their times, however long the caller takes for each."""
        chunks = queue.SimpleQueue()

        def receive():
            for data in self.chunks(link.server):
                chunks.put((data, time.monotonic()))
            chunks.put(None)

        spawn(receive)
        return iter(chunks.get, None)

    def pass_replies(self, link):
        for data, arrived in self.arrivals(link):
            while (text := self.network.held_text) and text in data:
                self.held.add(link)
                time.sleep(PAUSE)
            self.held.discard(link)
            while link in self.streams and (since := self.network.slow_since) and time.monotonic() < since + (arrived - since) * SLOWDOWN:
                time.sleep(PAUSE)
            link.client.sendall(data)


class Network:
    def __init__(self, ports):
        """Takes the standalone port of each node."""
        # Since when the streams are slow, if they are.
        self.slow_since = None
        # A reply that contains these bytes waits.
        self.held_text = None
        self.relays = {node: Relay(self, port) for node, port in ports.items()}
        self.addresses = [relay.address for relay in self.relays.values()]

    def followed_nodes(self):
        return [node for node, relay in self.relays.items() for _ in relay.streams.copy()]

    def held_replies(self):
        return sum(len(relay.held) for relay in self.relays.values())

    @contextmanager
    def cut(self, nodes):
        for node in nodes:
            self.relays[node].cut()
        try:
            yield
        finally:
            for node in nodes:
                self.relays[node].mend()

    def close(self):
        for relay in self.relays.values():
            relay.close()
