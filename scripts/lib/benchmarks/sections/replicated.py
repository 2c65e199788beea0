"""The speed of three nodes."""

import itertools
import time
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from benchmarks.driver import Case, Rows, Side, Sides, compare, drive, drive_apart, filled, judged, repeating, sample_all, sides_of
from benchmarks.generator import Load, fill, generate, plain
from benchmarks.report import Goal, Row, Sample, say
from benchmarks.sections.node import CPU, OPS, PIPELINES, THROUGHPUT
from benchmarks.setup import Setup
from benchmarks.targets import EVERYWHERE, Nodes, Replicated, Single, Target, ask, is_saving
from clusters import MASTERS

SET: Load = {"op": "set", "value": 64}
P50 = "p50_us / {peer}"
# By the number of shards.
CLUSTER: dict[int, dict[str, tuple[Load, list[Goal]]]] = {
    3: {
        "GET 64B p1 3-shards": (SET | {"op": "get"}, [(THROUGHPUT, ">=", 1.05)]),
        "SET 64B p1 5000/s 3-shards": (SET | {"rate": 5000}, [(P50, "<=", 3.0), (CPU, "<=", 2.0)]),
        "SET 64B p1 3-shards": (SET, [(THROUGHPUT, ">=", 0.75)]),
        "SET 64B p16 3-shards": (SET | {"pipeline": 16}, [(THROUGHPUT, ">=", 1.2)]),
        "SET 64B p64 3-shards": (SET | {"pipeline": 64}, [(THROUGHPUT, ">=", 1.2)]),
    },
    1: {
        "SET 64B p1 1-shard": (SET, [(THROUGHPUT, ">=", 0.85), (THROUGHPUT + ", WAIT 1", ">=", 1.3)]),
        "SET 64B p16 1-shard": (SET | {"pipeline": 16}, []),
    },
}

SCRIPT = "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return 1"
ONE_KEY = "hot"
# The load generator puts the number of one of a node's own keys in place of the signs.
SCRIPTS: dict[str, Load] = {f"EVAL {name} p{pipeline}": {"op": "call", "pipeline": pipeline, "request": ["EVAL", SCRIPT, 1, key, "x" * 64]}
                            for name, key in {"many": "key:############", "one": ONE_KEY}.items() for pipeline in (1, 16)}

DURABILITIES = ("quorum", "quorum-fsync", "memory")
DURABILITY = {name: Case(load) for name, load in plain(["set"], PIPELINES).items()}
SNAPSHOT = {"SET 64B p1": Case(SET | {"keys": 2_000_000}, ("p99_us / without", "<=", 2.0))}

ALONE: Load = {"connections": 1}
FORWARDED = {name: Case(load, (THROUGHPUT, ">=", 0.6), undisturbed=True) for name, load in plain(OPS, [16]).items()}
FORWARDED |= {f"{name} alone": Case(load | ALONE, (P50, "<=", 2.5), undisturbed=True) for name, load in plain(OPS, [1]).items()}
OVER_SHARDS = {f"{name} alone over shards": Case(load | ALONE, undisturbed=True) for name, load in plain(OPS, [100]).items()}
# Node 1 leads an only shard.
FOLLOWER = 2


def builds_and_valkey(stack: ExitStack, setup: Setup, shards: int = MASTERS) -> Sides:
    ours = [Nodes(stack, kind, shards=shards) for kind in setup.builds]
    return filled(setup, sides_of([*ours, Replicated(stack, setup.valkey(), shards=shards)]), settles=True)


def with_wait(peer: Target) -> Sides:
    return {peer.name: Side(peer), f"{peer.name}, WAIT 1": Side(peer, {"wait": 1})}


def cluster(setup: Setup) -> Rows:
    """Three nodes beside Valkey with a primary and two replicas for each shard, everything on all cores."""
    def measure(setup: Setup, name: str, case: tuple[Load, list[Goal]], sides: Sides) -> Row:
        load, goals = case
        targets = [side.target for side in sides.values()]
        waiting = with_wait(targets[-1]) if load["op"] == "set" else {}
        row = compare(setup, f"replicated {name}", Case(load, further_goals=tuple(goals), undisturbed=True), sides | waiting)
        for target in targets:
            target.settle()
            row.notes += target.take_notes()
        return row

    for shards, cases in CLUSTER.items():
        yield from drive(setup, cases, partial(builds_and_valkey, shards=shards), measure)


def scripts(setup: Setup) -> Rows:
    """Replicated EVAL of a GET and a SET on three shards, beside a Valkey Cluster and the release that --earlier names."""
    def send(setup: Setup, target: Target, load: Load) -> Sample:
        return generate(setup, target.at(target.port_of(ONE_KEY)) if ONE_KEY in load["request"] else target, load)

    goal = ("throughput / earlier x 3", ">=", 1.0) if setup.options.earlier else None
    return drive(setup, {name: Case(load, goal, undisturbed=True, send=send) for name, load in SCRIPTS.items()}, builds_and_valkey, compare)


def durability(setup: Setup) -> Rows:
    """Replicated SET under each durability mode, beside redis-server's append-only file, alone and as a cluster with replicas."""
    def start(stack: ExitStack, setup: Setup) -> Sides:
        sides = {f"slotcast x 3, {mode}": Side(Nodes(stack, setup.ours, ["--durability", mode])) for mode in DURABILITIES}
        for fsync in ("everysec", "always"):
            flags = ["--appendonly", "yes", "--appendfsync", fsync]
            for peer in (Single(stack, setup.kinds[1], flags, cores=EVERYWHERE), Replicated(stack, setup.kinds[1], flags)):
                sides[f"{peer.name}, {fsync}"] = Side(peer)
        return filled(setup, sides)

    def measure(setup: Setup, name: str, case: Case, sides: Sides) -> Rows:
        samples = sample_all(setup, case, sides)
        peers = list(sides)[len(DURABILITIES):]
        return (judged(f"replicated {name}, {ours}", case, samples, [ours, *peers]) for ours in sides if ours not in peers)

    return drive(setup, DURABILITY, start, measure)


def snapshot(setup: Setup) -> Rows:
    """Replicated SET while a node writes snapshots of 2 M keys: the latency against that without."""
    def measure(setup: Setup, name: str, case: Case, stack: ExitStack) -> Row:
        nodes = Nodes(stack, setup.ours)
        say(f"filling {case.load['keys']:,} keys")
        fill(setup, nodes, case.load["keys"])
        saves = itertools.count()

        def save() -> None:
            port = nodes.ports[next(saves) % len(nodes.ports)]
            ask(port, "BGSAVE")
            while is_saving(port):
                time.sleep(0.02)

        sides = {"without": Side(nodes), "while saving": Side(nodes, during=partial(repeating, save))}
        row = judged(f"{name}, snapshots", case, sample_all(setup, case, sides, rotates=False), list(reversed(sides)))
        row.notes.append(f"{next(saves)} BGSAVEs")
        return row

    return drive_apart(setup, SNAPSHOT, measure)


def standalone(setup: Setup) -> Rows:
    """A follower's standalone port beside the leader's own port, with one shard; then a pipeline over three shards beside one."""
    def three_shards(stack: ExitStack, setup: Setup) -> Sides:
        three = Nodes(stack, setup.ours, plain=True)
        filled(setup, sides_of([three]), settles=True)
        return {"any node, 3 shards": Side(three.standalone(1))} | follower

    if not setup.wanted(FORWARDED | OVER_SHARDS):
        return
    with ExitStack() as stack:
        forwarded = setup.wanted(FORWARDED)
        one, *earlier = (Nodes(stack, kind, shards=1, plain=True) for kind in (setup.builds if forwarded else [setup.ours]))
        filled(setup, sides_of([one, *earlier]), settles=True)
        follower = {"follower, 1 shard": Side(one.standalone(FOLLOWER))}
        sides = follower | {"leader's port": Side(one.at(one.port))}
        if earlier:
            sides["earlier follower"] = Side(earlier[0].standalone(FOLLOWER))
        for name, case in forwarded.items():
            no_worse = ((case.goal[0].format(peer="earlier follower"), case.goal[1], 1.0),) if earlier and case.goal else ()
            yield compare(setup, name, replace(case, further_goals=no_worse), sides)
        yield from drive(setup, OVER_SHARDS, three_shards, compare)
