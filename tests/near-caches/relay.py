"""The network between one cache and one node, which a case can cut, freeze, or make delay a write."""

import asyncio
import contextlib
import re
from dataclasses import dataclass, field

from resp import encode

CHUNK_BYTES = 1 << 16
WRITE = re.compile(rb"\r\n(SET|DEL|DELEX|UNLINK|EVAL|EVALSHA)\r\n", re.IGNORECASE)
DELIVERED = b"the trapped requests are answered"


@dataclass(eq=False)
class Link:
    """One connection."""

    to_cache: asyncio.StreamWriter
    to_node: asyncio.StreamWriter
    # A write, and all that the cache has sent behind it.
    trapped: bytes = b""
    delivered: asyncio.Event = field(default_factory=asyncio.Event)


class Relay:
    def __init__(self, node_port: int) -> None:
        self.node_port = node_port
        self.links: set[Link] = set()
        self.is_cut = False
        self.is_trapping = False
        self.has_trapped = asyncio.Event()
        self.flowing = asyncio.Event()
        self.flowing.set()

    async def listen(self) -> int:
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        return self.server.sockets[0].getsockname()[1]

    def close(self) -> None:
        self.server.close()
        self.cut()
        for link in self.links:
            link.to_node.close()

    def cut(self) -> None:
        self.is_cut = True
        for link in self.links:
            link.to_cache.transport.abort()
        self.flowing.set()

    def freeze(self) -> None:
        self.flowing.clear()

    def trap(self) -> None:
        self.is_trapping = True

    def mend(self) -> None:
        self.is_cut = False
        self.is_trapping = False
        for link in self.links:
            link.to_node.write(link.trapped)
            link.trapped = b""
        self.flowing.set()

    async def deliver(self) -> None:
        """Sends what was trapped before a cut, and waits until the node has executed it."""
        links = [link for link in self.links if link.trapped]
        if not links:
            raise AssertionError("no write is trapped")
        for link in links:
            link.to_node.write(link.trapped + encode("ECHO", DELIVERED))
            link.trapped = b""
            await link.delivered.wait()

    async def serve(self, from_cache: asyncio.StreamReader, to_cache: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_cache):
            if self.is_cut:
                return
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self.node_port)
            with contextlib.closing(to_node):
                # A cut may have begun while the node was accepting.
                if self.is_cut:
                    return
                link = Link(to_cache, to_node)
                self.links.add(link)
                await asyncio.gather(self.pass_requests(link, from_cache), self.pass_replies(link, from_node))
                self.links.remove(link)

    async def pass_requests(self, link: Link, reader: asyncio.StreamReader) -> None:
        while (chunk := await self.read(reader)) and not link.to_cache.is_closing():
            if link.trapped or (self.is_trapping and WRITE.search(chunk)):
                link.trapped += chunk
                self.has_trapped.set()
            else:
                link.to_node.write(chunk)
        if not link.trapped:
            link.to_node.close()

    async def pass_replies(self, link: Link, reader: asyncio.StreamReader) -> None:
        while chunk := await self.read(reader):
            if DELIVERED in chunk:
                link.delivered.set()
            if not link.to_cache.is_closing():
                link.to_cache.write(chunk)
        link.to_cache.close()

    async def read(self, reader: asyncio.StreamReader) -> bytes:
        try:
            chunk = await reader.read(CHUNK_BYTES)
        except ConnectionError:
            return b""
        await self.flowing.wait()
        return chunk
