"""Kills the node that most real workers and all replayed ones follow, while the writes go on."""

import math
import re
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import Row, Sample, Spread
from benchmarks.sections.fleet.deployment import NODES, SHARDS, Deployment
from benchmarks.sections.fleet.recording import record
from benchmarks.sections.fleet.scripts import Script
from benchmarks.sections.fleet.subscribers import followed_nodes, start_replayer
from benchmarks.sections.fleet.workers import FEW, LEAST_READS_PER_SECOND, MAX_STALENESS_S, Workers, misses
from benchmarks.setup import Setup

GOAL_S = 3.0
MOST_KILLS = 3
STEADY_S = 2.0
# After GOAL_S, long enough for a worker to read each of its keys.
LEAST_WATCH_S = 4.0
TROUBLES = ("stalled", "late_losses", "errors")
LEADS = re.compile(r"(shard-\d+): (this node|node \w+) leads now \(term (\d+)\)")

# A shard, and a term in which it had a leader.
Term = tuple[str, int]


def terms_in(log: str, only_own: bool = False) -> set[Term]:
    return {(shard, int(term)) for shard, leader, term in LEADS.findall(log) if leader == "this node" or not only_own}


def elections(before: Sequence[str], after: Sequence[str], victim: int) -> dict[str, float]:
    """From the nodes' logs. Each shard that the victim led needs one new leader; any other new term with a leader is `further`.

    A term without a leader, as after a split vote, is `undecided`. Nodes do not log the metadata group's elections.
    """
    known = terms_in("".join(before))
    latest = dict(sorted(known))
    if len(latest) != SHARDS:
        raise RuntimeError(f"the logs name the leaders of {len(latest)} of {SHARDS} shards")
    orphans = {shard for shard, _ in terms_in(before[victim], only_own=True) & set(latest.items())}
    new = terms_in("".join(after)) - known
    needed = len(orphans & {shard for shard, _ in new})
    terms = sum(term - latest[shard] for shard, term in dict(sorted(new)).items())
    return {"shards_of_the_node": len(orphans), "elections": len(new), "further": len(new) - needed, "undecided": terms - len(new)}


def recovery(reports: Sequence[Sample]) -> dict[str, float]:
    """One that has never been confirmed again counts as infinitely late."""
    moved = [report["resubscribed_s"] for report in reports if "resubscribed_s" in report]
    confirmed = [report.get("confirmed_s", math.inf) for report in reports]
    return {"moved": len(moved), "last_moved_ms": 1000 * max(moved, default=0), "last_confirmed_ms": 1000 * max(confirmed)}


def flushed(before: Sequence[Sample], after: Sequence[Sample]) -> int:
    return sum(last["flushes"] > first["flushes"] for first, last in zip(before, after, strict=True))


def more_misses(before: Sequence[Sample], after: Sequence[Sample]) -> int:
    return sum(map(misses, after)) - sum(map(misses, before))


def kill(setup: Setup, name: str, stack: ExitStack, scripts: Sequence[Script]) -> Row:
    deployment = Deployment(stack, setup)
    counts = {kind: FEW for kind in setup.options.libraries} | {"django": setup.options.workers}
    groups = {kind: Workers(deployment, kind) for kind in counts}
    real = {kind: workers.start(stack, counts[kind]) for kind, workers in groups.items()}
    victim = statistics.mode(followed_nodes(deployment))
    replayer = start_replayer(stack, deployment, scripts, [victim])

    def reports() -> dict[str, list[Sample]]:
        return {kind: [program.report() for program in programs] for kind, programs in real.items()}

    with deployment.writing(deployment.standalone((victim + 1) % NODES + 1)):
        time.sleep(STEADY_S)
        before = reports()
        replayed_before = replayer.report()["streams"]
        logs_before = [server.output() for server in deployment.servers]
        killed = time.monotonic()
        deployment.servers[victim].process.kill()
        for program in (replayer, *real["django"]):
            program.tell(f"killed {killed}")
        time.sleep(max(0, killed + GOAL_S - time.monotonic()))
        at_goal = reports()
        replayer_at_goal = replayer.report()
        watch_s = max(setup.seconds, LEAST_WATCH_S)
        time.sleep(watch_s)
        after = reports()
        replayer_after = replayer.report()
        logs = [server.output() for server in deployment.servers]

    replayed = replayer_after["streams"]
    figures: dict[str, dict[str, float]] = {}
    for kind in real:
        figures[kind] = {"count": counts[kind], "flushed": flushed(before[kind], after[kind])}
        figures[kind]["misses"] = more_misses(before[kind], after[kind])
        figures[kind]["late_misses"] = more_misses(at_goal[kind], after[kind])
        reads = [last["reads"] - first["reads"] for first, last in zip(at_goal[kind], after[kind], strict=True)]
        figures[kind]["stalled"] = sum(count < LEAST_READS_PER_SECOND * watch_s for count in reads)
    figures["django"] |= recovery(after["django"])
    figures["replayed"] = {"count": len(replayed), "flushed": flushed(replayed_before, replayed), **recovery(replayed)}
    figures["replayed"]["stalled"] = sum(stream["age_s"] > MAX_STALENESS_S for stream in replayed)
    figures["replayed"]["errors"] = replayer_after["errors"]
    figures["replayed"]["late_losses"] = replayer_after["losses"] - replayer_at_goal["losses"]
    votes = elections(logs_before, logs, victim)
    limits = {
        "seconds until all are confirmed": (max(side.get("last_confirmed_ms", 0) for side in figures.values()) / 1000, GOAL_S),
        f"misses after {GOAL_S:g} s": (sum(side.get("late_misses", 0) for side in figures.values()), 0),
        f"stalls, losses and errors after {GOAL_S:g} s": (sum(side.get(what, 0) for side in figures.values() for what in TROUBLES), 0),
        "subscribers that flushed": (sum(side["flushed"] for side in figures.values()), 0),
        "further elections": (votes["further"], 0),
    }
    ratios = {what: Spread.of([value]) for what, (value, _) in limits.items()}
    goals = tuple((what, "<=", limit) for what, (_, limit) in limits.items())
    return Row(name, figures | {"cluster": votes}, ratios, notes=deployment.take_notes(), further_goals=goals)


def measure(setup: Setup, name: str, _case: None, _stack: ExitStack) -> Rows:
    """Every kill must meet the goals, so each has a row, and a cluster of its own."""
    with ExitStack() as stack:
        scripts = record(Deployment(stack, setup))
    for number in range(1, min(setup.rounds, MOST_KILLS) + 1):
        with ExitStack() as stack:
            row = kill(setup, f"{name} {number}", stack, scripts)
        yield row
