"""One process that stands for many Django workers: each plays a recorded script, with positions of its own.

usage: replayer.py FILE, where FILE is the pickle of the standalone ports, and of a script and a first node for each subscriber.
It prints `ready` when all are confirmed, and then takes the same lines as django_worker.py. Its report lists the streams.
"""

import asyncio
import itertools
import json
import math
import pickle
import random
import statistics
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import resp
from benchmarks.sections.fleet.scripts import Burst, Line, Parser, Request, is_invalidations, without_positions

# Subscribers begin within so many seconds. Later ones keep their distances, so this spreads the phases of their proofs.
STARTS_WITHIN_S = 2.0
READY_POLL_S = 0.1
CHUNK_BYTES = 1 << 16


class Stream:
    """A subscriber's positions, and up to when the heartbeats have confirmed each. There is no I/O here."""

    def __init__(self) -> None:
        self.positions: dict[int, tuple[int, int]] = {}
        self.confirmed: dict[int, float] = {}
        self.flushes = 0

    def words(self) -> list[bytes]:
        return [b"%d:%d:%d" % (shard, *position) for shard, position in self.positions.items()]

    def confirmed_until(self) -> float:
        return min(self.confirmed.values(), default=-math.inf)

    def on_subscribed(self, reply: list[Any]) -> None:
        for shard, (status, lineage, index, *_) in zip(reply[::2], reply[1::2], strict=True):
            self.confirmed.setdefault(shard, -math.inf)
            if status in (b"fresh", b"flush"):
                self.flushes += shard in self.positions
                self.positions[shard] = (lineage, index)

    def on_push(self, push: tuple[Any, ...], written_after: float) -> None:
        if push[0] == b"inv-hb":
            for at in range(0, len(push[1]), 4):
                shard, lineage, index, age_ms = push[1][at : at + 4]
                if self.positions.get(shard) == (lineage, index):
                    self.confirmed[shard] = max(self.confirmed[shard], written_after - age_ms / 1000)
        elif push[0] == b"inv-slots":
            _, shard, lineage, end, _, _, reason = push
            self.flushes += reason != b"moved"
            if reason not in (b"toomany", b"moved"):
                self.positions[shard] = (lineage, end)
        else:
            _, shard, lineage, start, end, _ = push
            if self.positions.get(shard) != (lineage, start):
                raise ConnectionError(f"the invalidations of shard {shard} have a gap")
            self.positions[shard] = (lineage, end)


class Player:
    """Plays one line of one subscriber."""

    def __init__(self, name: str, line: Line, ports: Sequence[int], node: int) -> None:
        self.name = name
        self.line = line
        self.ports = ports
        self.node = node
        self.stream = Stream()
        self.killed: float | None = None
        self.recovery: dict[str, float] = {}
        self.errors = 0
        self.losses = 0
        # How far it has fallen behind its line. It does not make up for that, just as a worker would not.
        self.late_s = 0.0
        self.asked = -math.inf
        self.answered = -math.inf
        self.unanswered: list[Request] = []
        self.is_answered = asyncio.Event()

    def own(self, request: Request) -> Request:
        """The recorded request, with this subscriber's id and positions."""
        if is_invalidations(request, b"IDENTIFY"):
            return [*request[:2], self.name.encode(), self.name.encode(), *request[4:]]
        if is_invalidations(request, b"SUBSCRIBE"):
            return [*without_positions(request), b"FROM", *self.stream.words()]
        if is_invalidations(request, b"ACK", b"CONFIRM") and len(request) > 2:
            return [*request[:2], *self.stream.words()]
        return request

    async def run(self) -> None:
        await asyncio.sleep(random.uniform(0, STARTS_WITHIN_S))
        opening = self.line.opening
        cycle = self.line.cycle
        # A line begins at a random moment of its cycle.
        start = random.randrange(len(cycle)) if cycle else 0
        cycle = cycle[start:] + cycle[:start]
        first = [Burst(random.uniform(0, burst.gap_s), burst.requests) for burst in cycle[-1:]]
        while True:
            await self.connection(itertools.chain(opening, first, itertools.cycle(cycle)))
            self.losses += 1
            if self.line.reconnections:
                reconnection = random.choice(self.line.reconnections)
                opening = reconnection.bursts
                first = []
                self.node = (self.node + reconnection.step) % len(self.ports)
                await asyncio.sleep(reconnection.pause_s)
            elif cycle:
                # A connection without a stream is made again when it is next needed.
                self.node = (self.node + 1) % len(self.ports)
                await asyncio.sleep(first[0].gap_s)
            else:
                return

    async def connection(self, bursts: Iterable[Burst]) -> None:
        """Returns when it is lost."""
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", self.ports[self.node])
        except ConnectionError:
            return
        sending = asyncio.create_task(self.send(writer, bursts))
        parser = Parser()
        try:
            while chunk := await reader.read(CHUNK_BYTES):
                for message in parser.feed(chunk):
                    self.on_message(message)
        except ConnectionError:
            pass
        finally:
            sending.cancel()
            writer.close()

    async def send(self, writer: asyncio.StreamWriter, bursts: Iterable[Burst]) -> None:
        due = time.monotonic()
        for burst in bursts:
            late_s = max(0, time.monotonic() - due - burst.gap_s)
            self.late_s += late_s
            due += burst.gap_s + late_s
            await asyncio.sleep(due - time.monotonic())
            self.unanswered = [self.own(request) for request in burst.requests]
            self.is_answered.clear()
            self.asked = time.monotonic()
            writer.write(b"".join(resp.encode(*request) for request in self.unanswered))
            await self.is_answered.wait()

    def on_message(self, message: Any) -> None:
        if isinstance(message, tuple):
            self.stream.on_push(message, self.answered)
            if self.killed is not None and self.stream.confirmed_until() > self.killed:
                self.recovery.setdefault("confirmed_s", time.monotonic() - self.killed)
            return
        request = self.unanswered.pop(0)
        # A heartbeat was written after the sending of any request whose reply precedes it.
        self.answered = self.asked
        if not self.unanswered:
            self.is_answered.set()
        if isinstance(message, resp.ReplyError):
            # redis-py ignores the refusal of a CLIENT subcommand too.
            self.errors += request[0].upper() != b"CLIENT"
            if is_invalidations(request, b"SUBSCRIBE"):
                raise ConnectionError(message)
        elif is_invalidations(request, b"SUBSCRIBE"):
            self.stream.on_subscribed(message)
            if self.killed is not None:
                self.recovery.setdefault("resubscribed_s", time.monotonic() - self.killed)


def report(players: Sequence[Player]) -> dict[str, Any]:
    now = time.monotonic()
    streams = [
        {"flushes": player.stream.flushes, "age_s": now - player.stream.confirmed_until(), **player.recovery}
        for player in players
        if player.line.reconnections
    ]
    # A connection without a stream finds its node gone only when it is next needed.
    losses = sum(player.losses for player in players if player.line.reconnections)
    counts = {"errors": sum(player.errors for player in players), "losses": losses}
    return {"streams": streams, "late_s": statistics.mean(player.late_s for player in players), **counts}


async def play(players: Sequence[Player]) -> None:
    await asyncio.gather(*(player.run() for player in players))


async def answer(players: Sequence[Player]) -> None:
    while any(player.line.reconnections and player.stream.confirmed_until() == -math.inf for player in players):
        await asyncio.sleep(READY_POLL_S)
    print("ready", flush=True)
    commands = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    while words := (await commands.readline()).split():
        if words[0] == b"killed":
            for player in players:
                player.killed = float(words[1])
        else:
            print(json.dumps(report(players)), flush=True)


async def main(plan: bytes) -> None:
    ports, subscribers = pickle.loads(plan)
    players = [
        Player(f"replayed-{number}", line, ports, (node + line.shift) % len(ports))
        for number, (script, node) in enumerate(subscribers)
        for line in script
    ]
    tasks = [asyncio.create_task(work) for work in (play(players), answer(players))]
    ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in ended:
        task.result()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).read_bytes()))
