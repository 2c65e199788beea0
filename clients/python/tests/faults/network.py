"""Relays between the caches and the nodes' standalone ports. The writer and the nodes do not go through them."""

import time
from contextlib import contextmanager

from proxy import Proxy

PAUSE = 0.02
# Per pause. That is less than the heartbeats alone take, so a slow stream falls ever further behind, and is never silent.
SLOW_BYTES = 2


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

    def pass_replies(self, link):
        for data in self.chunks(link.server):
            while (text := self.network.held_text) and text in data:
                self.held.add(link)
                time.sleep(PAUSE)
            self.held.discard(link)
            while data and link in self.streams and self.network.has_slow_streams:
                link.client.sendall(data[:SLOW_BYTES])
                data = data[SLOW_BYTES:]
                time.sleep(PAUSE)
            link.client.sendall(data)


class Network:
    def __init__(self, ports):
        """Takes the standalone port of each node."""
        self.has_slow_streams = False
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
