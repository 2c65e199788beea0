"""Carries out the steps of one case, on keys of its own."""

import asyncio
import contextlib
import json
from typing import Any

from caches import PROBES, STEP_TIMEOUT_S, Cache, Caches, until
from cases import Json, Variant, are_expected, call_of, command_of
from resp import Connection, ReplyError

# Unless a case says otherwise, a slow machine is not to look like an outage.
PATIENT = {"max_staleness": 60, "timeout": 30, "soft_timeout": 30, "load_hard_timeout": 60}

# No cache of the table uses this database.
OTHER_DATABASE = 9
NOISE_KEYS = 1000


class Execution:
    def __init__(self, number: int, variant: Variant, pool: Caches) -> None:
        self.number = number
        self.variant = variant
        self.case = variant.case
        self.pool = pool
        self.port = pool.ports[number % len(pool.ports)]
        self.options = PATIENT | self.case.options | ({} if variant.is_policy_in_calls else self.case.policy)
        if self.options.get("prefixes"):
            self.options["prefixes"] = [f"{{{number}:", *PROBES]
        self.database = self.options.get("database", 0)
        self.policy = self.case.policy if variant.is_policy_in_calls else {}
        self.caches: dict[str, Cache] = {}
        self.started: dict[str, asyncio.Task[list[Json]]] = {}
        self.names: dict[str, str] = {}
        self.last: list[Json] = []

    async def run(self) -> str | None:
        """Returns why the case has failed, if it has."""
        doing = "opening the caches"
        try:
            async with contextlib.AsyncExitStack() as stack:
                await self.open_caches(stack)
                for step in self.case.steps:
                    doing = f"{step.place}: {step.text}"
                    self.last = []
                    await asyncio.wait_for(self.check(step.text), STEP_TIMEOUT_S)
                doing = "ending the caches"
        except TimeoutError:
            return f"{doing}\n    not within {STEP_TIMEOUT_S} s; last got {json.dumps(self.last)}"
        except (AssertionError, OSError, ReplyError) as error:
            return f"{doing}\n    {error}"
        return None

    async def open_caches(self, stack: contextlib.AsyncExitStack) -> None:
        for cache, kind in {"a": self.variant.a, "b": self.variant.b}.items():
            if self.case.mentions(cache):
                group = cache if self.case.can_share_caches else f"{self.number}{cache}"
                self.caches[cache] = await stack.enter_async_context(self.pool.use(kind, group, self.options, self.case.needs_relay))
                # A loader that a failed case still holds would keep its cache from closing.
                stack.push_async_callback(self.call, cache, {"op": "release"})

    async def check(self, text: str) -> None:
        action, _, expected = text.partition(" -> ")
        match action.split():
            case ["until", *words]:
                await until(lambda: self.gives(words, expected))
            case ["thrice", *words]:
                for count in range(1, 4):
                    if not await self.gives(words, expected):
                        raise AssertionError(f"call {count} got {json.dumps(self.last)}")
            case words:
                if not await self.gives(words, expected):
                    raise AssertionError(f"got {json.dumps(self.last)}")

    async def gives(self, words: list[str], expected: str) -> bool:
        self.last = await self.act(words)
        return are_expected(self.last, expected)

    async def act(self, words: list[str]) -> list[Json]:
        match words:
            case ["sleep", seconds]:
                await asyncio.sleep(float(seconds))
            case ["cut" | "freeze" | "trap" | "mend" as fault, cache]:
                getattr(self.caches[cache].relay, fault)()
            case ["trapped", cache]:
                await self.caches[cache].relay.has_trapped.wait()
            case ["deliver", cache]:
                await self.caches[cache].relay.deliver()
            case ["delay", cache, seconds]:
                self.caches[cache].relay.reply_delay = float(seconds)
            case ["quiet", cache, seconds]:
                await self.caches[cache].relay.until_quiet(float(seconds))
            case ["received", cache]:
                return [{"value": self.caches[cache].relay.take_received()}]
            case ["noise", place]:
                await self.make_noise(place)
            case ["start", name, *action]:
                self.started[name] = asyncio.create_task(self.act(action))
            case ["pending", name]:
                if self.started[name].done():
                    raise AssertionError("it has returned")
            case ["await", name]:
                return await self.started.pop(name)
            case ["name", key, *action]:
                await self.check(" ".join(action))
                self.names[key] = self.last[0]["value"]
            case ["cluster", *command]:
                return [{"value": await self.ask_cluster(self.database, command)}]
            case ["elsewhere", *command]:
                return [{"value": await self.ask_cluster(OTHER_DATABASE, command)}]
            case [cache, "hears", *keys]:
                for key in keys:
                    await self.hear(cache, key)
            case [cache, *calls]:
                return await self.call(cache, *(call_of(call, self.key_of, self.policy) for call in " ".join(calls).split(" & ")))
        return []

    async def hear(self, cache: str, key: str) -> None:
        """A shard's changes arrive in order, so a cache that has seen a marker in the key's slot change has seen all before it."""
        marker = f"marker{len(self.names)}"
        self.names[marker] = self.key_of(key) + marker
        await self.check(f"until {cache} get {marker} -> null from near")
        await self.check(f"cluster SET {marker} 1")
        await self.check(f"until {cache} get {marker} -> 1 from near")

    async def make_noise(self, place: str) -> None:
        """Changes 100 kB of keys."""
        prefix = "other" if place == "outside" else self.key_of("k")
        database = OTHER_DATABASE if place == "elsewhere" else self.database
        await asyncio.to_thread(self.ask, database, "DEL", *(f"{prefix}{number:0100}" for number in range(NOISE_KEYS)))

    def ask(self, database: int, *command: str) -> Any:
        with Connection(self.port, timeout=STEP_TIMEOUT_S) as connection:
            if database:
                connection.call("SELECT", database)
            return connection.call(*command)

    async def ask_cluster(self, database: int, words: list[str]) -> Any:
        reply = await asyncio.to_thread(self.ask, database, *command_of(words, self.key_of))
        return json.loads(reply) if words[0] == "GET" and reply else reply

    async def call(self, cache: str, *calls: Json) -> list[Json]:
        return await self.caches[cache].call(*(call | {"loader": f"{self.number}{cache}"} for call in calls))

    def key_of(self, name: str) -> str:
        return self.names.get(name, f"{{{self.number}:{name}}}")
