"""The runner's end of a driver: a process that makes calls on one kind of near cache."""

import asyncio
import contextlib
import itertools
import json
from collections.abc import AsyncIterator
from pathlib import Path

from cases import Json


class Driver:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.ids = itertools.count()
        self.replies: dict[int, asyncio.Future[list[Json]]] = {}
        self.reading = asyncio.create_task(self.read_replies())

    async def call(self, cache: str, *calls: Json) -> list[Json]:
        number = next(self.ids)
        reply = asyncio.get_running_loop().create_future()
        self.replies[number] = reply
        self.process.stdin.write(json.dumps({"id": number, "cache": cache, "calls": calls}).encode() + b"\n")
        await asyncio.wait([reply, self.reading], return_when=asyncio.FIRST_COMPLETED)
        if not reply.done():
            raise AssertionError("the driver has ended")
        return reply.result()

    async def read_replies(self) -> None:
        async for line in self.process.stdout:
            reply = json.loads(line)
            self.replies.pop(reply["id"]).set_result(reply["results"])


@contextlib.asynccontextmanager
async def started(command: list[str | Path]) -> AsyncIterator[Driver]:
    process = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE)
    try:
        yield Driver(process)
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
