"""Runs the calls of the table of behaviour on a Python near cache: `threads` or `asyncio`, as the argument says.

../README.md defines the JSON lines that it reads and writes.
"""

import asyncio
import json
import logging
import os
import sys
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from slotcast_near_cache import AsyncNearCache, NearCache, NearCacheError

Json = dict[str, Any]
USES_THREADS = sys.argv[1] == "threads"
# More than the calls that the runner has under way at once.
MAX_THREADS = 512
# Every cache is opened with these. Python's reads have no such limits.
UNUSED_OPTIONS = ("soft_timeout", "load_hard_timeout")


class SourceError(Exception):
    """A loader's failure."""


async def invoke(method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    if USES_THREADS:
        return await asyncio.to_thread(method, *arguments, **options)
    return await method(*arguments, **options)


class Subject:
    """A cache under test, and what has been observed of it."""

    def __init__(self, call: Json) -> None:
        options = {name: value for name, value in call["options"].items() if name not in UNUSED_OPTIONS}
        if "database" in options:
            options["db"] = options.pop("database")
        self.cache = (NearCache if USES_THREADS else AsyncNearCache)(f"redis://127.0.0.1:{call['port']}", **options)
        self.counts: Counter[tuple[str, str]] = Counter()
        self.released: dict[str, asyncio.Event] = defaultdict(asyncio.Event)

    async def run(self, call: Json) -> Json:
        match call:
            case {"op": "get", "key": key, "policy": policy}:
                return (await invoke(self.cache.read, key, **policy))._asdict()
            case {"op": "load", "key": key, "policy": policy}:
                return (await invoke(self.cache.read, key, self.loader(call), **policy))._asdict()
            case {"op": "get_many", "keys": keys}:
                return {"value": await invoke(self.cache.get_many, keys)}
            case {"op": "loads" | "held" as count}:
                return {"value": self.counts[call["loader"], count]}
            case {"op": "set", "key": key, "value": value, "policy": policy}:
                await invoke(self.cache.set, key, value, ttl=policy.get("ttl"))
            case {"op": "delete", "key": key}:
                await invoke(self.cache.delete, key)
            case {"op": "release"}:
                self.released[call["loader"]].set()
            case {"op": "close" | "end"}:
                await invoke(self.cache.close)
            case _:
                raise ValueError(f"unknown call {call}")
        return {"value": "now"}

    def loader(self, call: Json) -> Callable[[], Any]:
        async def load() -> Any:
            self.counts[call["loader"], "loads"] += 1
            if call["held"]:
                self.counts[call["loader"], "held"] += 1
                await self.released[call["loader"]].wait()
            if "value" not in call:
                raise SourceError("the source is down")
            return call["value"]

        loop = asyncio.get_running_loop()
        return (lambda: asyncio.run_coroutine_threadsafe(load(), loop).result()) if USES_THREADS else load


async def run(subjects: dict[str, Subject], name: str, call: Json) -> Json:
    if call["op"] == "open":
        subjects[name] = Subject(call)
        return {}
    try:
        return await subjects[name].run(call)
    except (NearCacheError, SourceError) as error:
        return {"error": str(error)}


async def answer(subjects: dict[str, Subject], request: Json) -> None:
    try:
        results = await asyncio.gather(*(run(subjects, request["cache"], call) for call in request["calls"]))
    except Exception:  # noqa: BLE001 - a programming error must not pass for an outage
        traceback.print_exc()
        os._exit(1)
    print(json.dumps({"id": request["id"], "results": results}), flush=True)


async def main() -> None:
    logging.getLogger("slotcast_near_cache").setLevel(logging.ERROR)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_THREADS))
    subjects: dict[str, Subject] = {}
    answers = set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        task = asyncio.create_task(answer(subjects, json.loads(line)))
        answers.add(task)
        task.add_done_callback(answers.discard)


asyncio.run(main())
