"""The network between one cache and one node, which a case can cut, freeze, slow down, watch, or make delay a write."""

import asyncio
import contextlib
import re
import threading
import time

from proxy import Link, Proxy
from resp import encode

WRITE = re.compile(rb"\r\n(SET|DEL|DELEX|UNLINK|EVAL|EVALSHA)\r\n", re.IGNORECASE)
DELIVERED = b"the trapped requests are answered"


class Relay(Proxy):
    def __init__(self, node_port: int) -> None:
        self.loop = asyncio.get_running_loop()
        self.is_trapping = False
        # A write, and all that the cache has sent behind it.
        self.trapped: dict[Link, bytes] = {}
        self.lock = threading.Lock()
        self.has_trapped = asyncio.Event()
        self.deliveries = asyncio.Semaphore(0)
        self.closed = threading.Event()
        self.reply_delay = 0.0
        self.received = 0
        self.last_traffic = time.monotonic()
        super().__init__(node_port)

    def take_received(self) -> int:
        with self.lock:
            received = self.received
            self.received = 0
        return received

    async def until_quiet(self, seconds: float) -> None:
        while (left := self.last_traffic + seconds - time.monotonic()) > 0:
            await asyncio.sleep(left)

    def close(self) -> None:
        super().close()
        self.closed.set()

    def trap(self) -> None:
        self.is_trapping = True

    def mend(self) -> None:
        with self.lock:
            self.is_trapping = False
            for link in list(self.trapped):
                link.server.sendall(self.trapped.pop(link))
        super().mend()

    async def deliver(self) -> None:
        """Sends what was trapped before a cut, and waits until the node has executed it."""
        assert self.trapped, "no write is trapped"
        for link in list(self.trapped):
            with self.lock:
                link.server.sendall(self.trapped.pop(link) + encode("ECHO", DELIVERED))
            await self.deliveries.acquire()

    def pass_requests(self, link: Link) -> None:
        has_trapped = False
        for chunk in self.requests(link):
            self.last_traffic = time.monotonic()
            with self.lock:
                if link in self.trapped or (self.is_trapping and WRITE.search(chunk)):
                    self.trapped[link] = self.trapped.get(link, b"") + chunk
                    has_trapped = True
                    self.loop.call_soon_threadsafe(self.has_trapped.set)
                else:
                    link.server.sendall(chunk)
        # The node's side stays open for the late delivery.
        if has_trapped:
            self.closed.wait()

    def pass_replies(self, link: Link) -> None:
        for chunk in self.chunks(link.server):
            self.last_traffic = time.monotonic()
            with self.lock:
                self.received += len(chunk)
            time.sleep(self.reply_delay)
            if DELIVERED in chunk:
                self.loop.call_soon_threadsafe(self.deliveries.release)
            with contextlib.suppress(OSError):
                link.client.sendall(chunk)
