"""Opens and ends the caches that cases use. Each open cache hears every change, so cases share one wherever they can."""

import asyncio
import contextlib
import itertools
import json
from collections.abc import AsyncIterator, Awaitable, Callable

from cases import Json
from driver import Driver
from relay import Relay

STEP_TIMEOUT_S = 40
FIRST_POLL_S = 0.02
LONGEST_POLL_S = 0.3
# One key in each of three shards. They never change.
PROBES = ["{a}probe", "{b}probe", "{c}probe"]


async def until(condition: Callable[[], Awaitable[bool]]) -> None:
    pause = FIRST_POLL_S
    while not await condition():
        await asyncio.sleep(pause)
        pause = min(2 * pause, LONGEST_POLL_S)


class Cache:
    def __init__(self, name: str, driver: Driver, options: Json, node_port: int, has_relay: bool) -> None:
        self.name = name
        self.driver = driver
        self.relay = Relay(node_port) if has_relay else None
        self.users = 0
        self.opening = asyncio.create_task(self.open(options, node_port))

    async def call(self, *calls: Json) -> list[Json]:
        return await self.driver.call(self.name, *calls)

    async def open(self, options: Json, node_port: int) -> None:
        port = self.relay.port if self.relay else node_port
        await until(lambda: self.connects(port, options))
        if options.get("max_entries") != 0:
            for probe in PROBES:
                await until(lambda probe=probe: self.hits(probe))

    async def connects(self, port: int, options: Json) -> bool:
        """Rust gives a seed 1.5 s, whatever the options say."""
        [result] = await self.call({"op": "open", "port": port, "options": options})
        return "error" not in result

    async def hits(self, key: str) -> bool:
        """A hit shows that the cache follows the key's shard."""
        [result] = await self.call({"op": "get", "key": key, "policy": {}})
        return result.get("source") == "near"

    async def end(self) -> None:
        self.opening.cancel()
        try:
            await asyncio.wait_for(self.call({"op": "end"}), STEP_TIMEOUT_S)
        finally:
            if self.relay:
                self.relay.close()


class Caches:
    def __init__(self, drivers: dict[str, Driver], ports: list[int]) -> None:
        self.drivers = drivers
        self.ports = ports
        self.numbers = itertools.count()
        self.open: dict[str, Cache] = {}

    @contextlib.asynccontextmanager
    async def use(self, kind: str, group: str, options: Json, has_relay: bool) -> AsyncIterator[Cache]:
        """Users of one group get the same cache if their kinds and options agree."""
        key = json.dumps([kind, group, options], sort_keys=True)
        if key not in self.open:
            number = next(self.numbers)
            self.open[key] = Cache(str(number), self.drivers[kind], options, self.ports[number % len(self.ports)], has_relay)
        cache = self.open[key]
        cache.users += 1
        try:
            await asyncio.wait_for(asyncio.shield(cache.opening), STEP_TIMEOUT_S)
            yield cache
        finally:
            cache.users -= 1
            if not cache.users:
                await self.open.pop(key).end()
