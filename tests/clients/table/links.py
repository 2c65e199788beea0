"""Partitions on loopback. Each node announces a proxy as its bus port, which tells by a connection's greeting who has dialled."""

import itertools
import time

from proxy import Proxy

HELD_POLL_S = 0.02


class BusProxy(Proxy):
    """What the nodes in `blocked` send here, and its answers, are held back. Nothing is closed, as when a network drops packets."""

    def __init__(self):
        super().__init__()
        self.blocked = ()  # node ids, as bytes

    def hold(self, link):
        while any(node in link.greeting for node in self.blocked) and not link.is_cut:
            time.sleep(HELD_POLL_S)

    def pass_requests(self, link):
        for chunk in self.requests(link):
            link.greeting = getattr(link, "greeting", chunk)
            self.hold(link)
            link.server.sendall(chunk)

    def pass_replies(self, link):
        """A node says nothing before it has been greeted."""
        for chunk in self.chunks(link.server):
            self.hold(link)
            link.client.sendall(chunk)


def bus_proxies(bus_ports):
    """A proxy for each node's bus port. Their ports ascend as the nodes do, because shards are dealt out in that order."""
    proxies = dict(zip(bus_ports, sorted((BusProxy() for _ in bus_ports), key=lambda proxy: proxy.port)))
    for node, proxy in proxies.items():
        proxy.targets = itertools.repeat(bus_ports[node])
    return proxies
