"""A round-robin load balancer that a test can make fail."""

import asyncio
import contextlib
import itertools

from fixtures import event_loop, url


class Balancer:
    def __init__(self, *ports):
        self.ports = itertools.cycle(ports)
        # New connections are closed at once.
        self.is_down = False
        # Pushes wait while this is true.
        self.holds_pushes = False
        # Sees each chunk of requests. "trap" puts it into `trapped`, "lose" loses its reply; both then close the connection.
        # "swallow" is like "trap", but leaves the connection open.
        self.on_request = lambda _: None
        self.trapped = []
        self._links = {}

    def __enter__(self):
        self._server = self._in_loop(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.url = url(self._server.sockets[0].getsockname()[1])
        return self

    def __exit__(self, *_):
        self.holds_pushes = False
        event_loop().call_soon_threadsafe(self._server.close)
        self.go_down()

    def go_down(self):
        async def cut():
            for writer in self._links:
                writer.transport.abort()

        self.is_down = True
        self._in_loop(cut())

    def _in_loop(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, event_loop()).result()

    async def _serve(self, from_client, to_client):
        self._links[to_client] = asyncio.current_task()
        with contextlib.closing(to_client), contextlib.suppress(OSError):
            if not self.is_down:
                await self._relay(from_client, to_client, *await asyncio.open_connection("127.0.0.1", next(self.ports)))
        del self._links[to_client]

    async def _relay(self, from_client, to_client, from_node, to_node):
        verdict = None

        async def requests():
            nonlocal verdict
            with contextlib.closing(to_node):
                while chunk := await from_client.read(1 << 16):
                    verdict = self.on_request(chunk)
                    if verdict == "trap":
                        return self.trapped.append(chunk)
                    if verdict == "swallow":
                        self.trapped.append(chunk)
                    else:
                        to_node.write(chunk)

        async def replies():
            with contextlib.closing(to_client):
                while (chunk := await from_node.read(1 << 16)) and verdict != "lose":
                    while self.holds_pushes and b"\r\ninv" in chunk:
                        await asyncio.sleep(0.01)
                    to_client.write(chunk)

        await asyncio.gather(requests(), replies(), return_exceptions=True)
