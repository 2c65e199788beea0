"""What the application of one cell does. Each of its loops stands for a thread, has keys of its own, and repeats a call that fails."""

import asyncio
import itertools
import random
import time

from cells import CACHING
from judge import KEYED, Operation

TAGS = ("{b}", "{c}", "{a}")  # one in each third of the slots
KEYS_PER_SHARD = 4
TICK_S = 0.1
SLOW_TICK_S = 0.5
RARE_TICK_S = 3
# A write that takes longer may have been sent twice by its library.
SUSPECT_S = 0.3
# Every Spring application hears of every deletion.
ROUNDS_PER_DELETE = 4
EXPIRY_POLLS = 10
SESSIONS_PER_ROUND = 4


class Application:
    def __init__(self, cell, worker):
        self.cell = cell
        self.worker = worker
        self.record = []
        self.serials = map(str, itertools.count(1))
        self.rounds = itertools.count()
        self.keys = self.new_keys(KEYS_PER_SHARD)
        self.listed = []
        self.cached = self.new_keys(1)
        self.loops = {"writes": self.write, "listings": self.list_keys}
        if cell.client in CACHING:
            self.loops["cache"] = self.read_cached
        if cell.client == "spring":
            self.loops |= {"services": self.use_services, "expiry events": self.await_expiry}
        # For each loop, when its last complete round began.
        self.progress = dict.fromkeys(self.loops, 0.0)

    def new_keys(self, per_shard):
        return [f"{self.cell}:{tag}:{next(self.serials)}" for tag in TAGS * per_shard]

    async def call(self, kind, key="", value=""):
        """Repeats the operation until it succeeds; the scenario's deadlines end that."""
        while True:
            operation = Operation(kind, key, value, time.monotonic())
            self.record.append(operation)
            operation.is_ok, operation.result = await self.worker.call(self.cell, kind, key, value)
            operation.ended = time.monotonic()
            if operation.is_ok:
                return operation.result
            await asyncio.sleep(TICK_S if kind in KEYED else SLOW_TICK_S)

    async def repeat(self, loop):
        # Cells that began together would send their requests in bursts.
        await asyncio.sleep(random.Random(f"{self.cell} {loop}").random())
        while True:
            began = time.monotonic()
            if await self.loops[loop]():
                self.progress[loop] = began

    def behind(self, moment):
        """The loops that have not gone through a whole round, and so through every shard, since then."""
        return [loop for loop, began in self.progress.items() if began < moment]

    async def write(self):
        """Reads every key shortly before its next write, which would hide the loss of the last one. Each tick stays in one shard and
        begins with the write, so that it is mostly a write that meets a fault."""
        deletes = next(self.rounds) % ROUNDS_PER_DELETE == 1
        for index in range(len(self.keys)):
            await asyncio.sleep(TICK_S)
            began = time.monotonic()
            if deletes and index == 0:
                await self.call("delete", self.keys[index])
            else:
                await self.call("set", self.keys[index], next(self.serials))
            await self.call("get", self.keys[(index + len(TAGS)) % len(self.keys)])
            if time.monotonic() - began > SUSPECT_S:
                await self.retire(index)
        return True

    async def retire(self, index):
        """Supersedes a write of which a copy may lie in a frozen node, and never touches the present keys again. Further writes
        would hide a late replay of that copy, or the loss of the last writes before the fault."""
        if index % 2:
            await self.call("delete", self.keys[index])
        else:
            await self.call("set", self.keys[index], next(self.serials))
        self.keys = self.new_keys(KEYS_PER_SHARD)

    async def list_keys(self):
        if not self.listed:
            self.listed = [f"{self.cell}:listed:{tag}" for tag in TAGS]
            for key in self.listed:
                await self.call("set", key, next(self.serials))
        # Listings cost the nodes more than all else, so they are frequent only where an old slot map must not make them partial.
        await asyncio.sleep(SLOW_TICK_S if self.cell.port == "cluster" and self.cell.is_manual else RARE_TICK_S)
        await self.call("list", f"{self.cell}:listed:*", " ".join(self.listed))
        return True

    async def read_cached(self):
        """Writes a key again only once the cache shows its last value, so that no later invalidation makes up for a lost one."""
        for key in self.cached:
            value = next(self.serials)
            await self.call("cached", key)
            await self.call("put", key, value)
            await asyncio.sleep(2 * TICK_S)
            while await self.call("cached", key) != value:
                await asyncio.sleep(2 * TICK_S)
        return True

    async def use_services(self):
        await asyncio.sleep(2 * SLOW_TICK_S)
        await self.call("health")
        await self.call("clear", f"{self.cell}:cache", " ".join(TAGS))
        await self.call("lock")
        return True

    async def await_expiry(self):
        """Events may be lost while a subscriber reconnects. Such a round does not count as progress."""
        users = [f"user-{next(self.serials)}" for _ in range(SESSIONS_PER_ROUND)]
        for user in users:
            await self.call("login", user)
            await asyncio.sleep(SLOW_TICK_S)
        for _ in range(EXPIRY_POLLS):
            await asyncio.sleep(SLOW_TICK_S)
            if await self.call("expired", " ".join(users)) == "true":
                return True
        return False
