"""What clients that cache cost the others."""

import time
from collections.abc import Sequence
from contextlib import ExitStack

from benchmarks.driver import Case, Rows, Sides, drive, filled, sample, sides_of, take_turns
from benchmarks.generator import Generator, Load, plain
from benchmarks.report import Row, Sample, ratio, speed_row
from benchmarks.setup import Kind, Setup
from benchmarks.targets import EVERYWHERE, Single, Target, allow_open_files

CROWD = 10_000
SUBSCRIBERS = 1_000
FILES = CROWD + 1_000
IDLE_S = 5
GOAL = ("throughput / slotcast", ">=", 0.9)


def cases(keys: int) -> dict[str, tuple[str, Load, Load]]:
    """Each has its row's name, the writes, and what the clients that track do."""
    ways: dict[str, tuple[Load, Sequence[int]]] = {
        "ten read 0.1% again": ({"connections": 10, "tracked": keys // 1000, "again": True}, (1, 16, 64)),
        "ten read 1% again": ({"connections": 10, "tracked": keys // 100, "again": True}, (64,)),
        "bcast": ({"connections": 10, "mode": "bcast"}, (1, 16, 64)),
        "10,000 idle": ({"connections": CROWD, "tracked": CROWD * 10, "first": keys}, (16, 64)),
    }
    return {f"{name} {way}": (f"{name}, {way}", writes, trackers)
            for way, (trackers, pipelines) in ways.items() for name, writes in plain(["set"], pipelines).items()}


def start_server(stack: ExitStack, kind: Kind) -> Single:
    server = Single(stack, kind, ["--maxclients", FILES])
    server.load_cores = EVERYWHERE[-1:]
    return server


def track(stack: ExitStack, setup: Setup, server: Target, trackers: Load) -> None:
    process = Generator(stack, setup, server, {"op": "track", **trackers}).process
    if not process.stdout or process.stdout.readline() != "ready\n":
        raise RuntimeError(f"clients that track: {process.communicate()[1].strip()}")


def idle_cost(setup: Setup, kind: Kind, connections: int, **trackers: object) -> str:
    """What clients that track and do nothing cost a fresh server: memory for each, CPU together."""
    with ExitStack() as stack:
        server = start_server(stack, kind)
        before = server.rss()
        asleep = server.cores_used(IDLE_S)
        track(stack, setup, server, {"connections": connections, **trackers})
        each = (server.rss() - before) / connections
        busy = server.cores_used(IDLE_S)
    return f"{kind.name}: {each / 1024:.1f} KiB for each of {connections:,}; {busy:.1%} CPU while nothing happens ({asleep:.1%} without them)"


def start(stack: ExitStack, setup: Setup) -> Sides:
    allow_open_files(2 * FILES)
    notes = [idle_cost(setup, kind, CROWD, tracked=CROWD) for kind in setup.kinds[:2]]
    notes.append(idle_cost(setup, setup.ours, SUBSCRIBERS, mode="stream") + " (subscribers of the stream)")
    servers = [start_server(stack, kind) for kind in setup.kinds[:2]]
    servers[0].notes += notes
    return filled(setup, sides_of(servers))


def measure(setup: Setup, _name: str, case: tuple[str, Load, Load], sides: Sides) -> Row:
    title, writes, trackers = case

    def without_and_with(name: str, _round: int) -> dict[str, Sample]:
        without = sample(setup, Case(writes), sides[name])
        with ExitStack() as stack:
            track(stack, setup, sides[name].target, trackers)
            tracked = sample(setup, Case(writes), sides[name])
        time.sleep(0.2)
        return {f"{name}, tracked": tracked, name: without}

    samples = {side: [pair[side] for pair in pairs] for pairs in take_turns(setup.rounds, sides, without_and_with).values() for side in pairs[0]}
    row = speed_row(title, samples, GOAL)
    row.notes.append(f"Redis's own throughput tracked / not: {ratio(samples['redis, tracked'], samples['redis'], 'throughput').text()}")
    row.notes += sides["slotcast"].target.take_notes()
    return row


def tracking(setup: Setup) -> Rows:
    """SET while clients track beside SET alone: ten that read a part of the keys again whenever these have changed, ten with BCAST
    for one key of a hundred, 10,000 idle ones that have read other keys."""
    return drive(setup, cases(setup.keys), start, measure)
