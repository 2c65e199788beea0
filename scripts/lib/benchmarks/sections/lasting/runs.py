"""One run: a fresh deployment is filled, takes a load, and is looked at."""

import os
import time
from collections.abc import Mapping
from contextlib import ExitStack

from benchmarks.driver import observed, repeating
from benchmarks.report import FOREIGN_LIMIT, Sample
from benchmarks.setup import Setup
from benchmarks.targets import (
    COPIES,
    DEFAULT_BACKLOG_MIB,
    METRICS_OFFSET,
    MIB,
    SHARD_PER_NODE,
    Nodes,
    Replicated,
    Target,
    limited,
    peak_rss,
    wait_until_whole,
)
from clusters import MASTERS
from launcher import Server

from .cases import CACHE_MIB, FULL_SCALE_KEYS, VALKEY_FILES, Deployment, Workload, scaled
from .generators import fill_cache, send_workload

# Between a deployment's start and its first request, at full size.
SETTLE_S = 2.0
# slotcast's snapshots; Valkey's rewrites of its append-only file, and its RDB files. INFO tells only of the saves that a client has
# asked for, and looking for files costs the servers no request.
UNFINISHED = ("snapshots/*.part", "temp-*")
POLL_S = 0.1


def deploy(stack: ExitStack, setup: Setup, deployment: Deployment, shards: int = SHARD_PER_NODE,
           env: Mapping[str, str] | None = None) -> Target:
    """Fresh and empty. Either kind holds the cache three times, and leaves no disk writes behind for the next one."""
    stack.callback(os.sync)
    mib = scaled(setup, CACHE_MIB)
    if deployment.program != "valkey":
        kind = next(kind for kind in setup.builds if kind.name == deployment.program)
        target: Target = Nodes(stack, kind, [*limited(mib), *deployment.flags], shards=shards, env=env)
    elif setup.valkey().name == "valkey":
        # The backlog counts against maxmemory, so it shrinks with the cache.
        backlog = ["--repl-backlog-size", str(scaled(setup, DEFAULT_BACKLOG_MIB * MIB))]
        target = Replicated(stack, setup.valkey(), [*limited(max(mib // MASTERS, 1)), *backlog, *deployment.flags], keeps_replicas=False)
    else:
        raise RuntimeError("there is no Valkey to measure beside: name one with --valkey")
    time.sleep(SETTLE_S * min(setup.keys / FULL_SCALE_KEYS, 1))
    return target


def restart_seconds(server: Server) -> float:
    """Kills a node. The time from its new start until all its replicas are up to date and health is good."""
    server.kill()
    server.words += ["--metrics-port", server.port + METRICS_OFFSET]
    began = time.monotonic()
    server.spawn()
    wait_until_whole([server])
    return time.monotonic() - began


def error_notes(report: Sample, when: str) -> list[str]:
    return [f"{report['errors']:,} error replies {when}, first: {report['first_error']}"] if report["errors"] else []


def marked(report: Sample, snapshot_moments: list[float]) -> list[Sample]:
    """The generator's timeline with the snapshots; a stock program gives none."""
    if "timeline" not in report:
        return []
    busy = {(moment - report["began"]) // 1 for moment in snapshot_moments}
    return [{**second, "snapshot": number in busy} for number, second in enumerate(report["timeline"])]


def run_once(setup: Setup, deployment: Deployment, workload: Workload, restarts: bool) -> Sample:
    """`per_second` counts successes. `peak_rss_mib` is that of one copy of the cache: a node, or three of Valkey's processes."""
    moments: list[float] = []

    def look_for_snapshots() -> None:
        if any(any(server.folder.glob(pattern)) for server in target.servers[:MASTERS] for pattern in UNFINISHED):
            moments.append(time.time())

    with ExitStack() as stack:
        target = deploy(stack, setup, deployment)
        filled = fill_cache(setup, target, workload)
        with repeating(look_for_snapshots, POLL_S):
            run = observed(target, lambda: send_workload(setup, target, workload))
        notes = error_notes(filled, "while filling") + error_notes(run, "under the load")
        run.update(per_second=max(run["operations"] - run["errors"], 0) / run["seconds"], errors=filled["errors"] + run["errors"],
                   peak_rss_mib=sum(map(peak_rss, target.pids)) / COPIES / MIB, timeline=marked(run, moments), notes=notes)
        # The children that rewrite an append-only file would count as other programs.
        if run["foreign"] > FOREIGN_LIMIT and deployment != VALKEY_FILES:
            notes.append(f"other programs and the kernel used {run['foreign']:.0%} of the machine")
        if isinstance(target, Replicated) and target.count_syncs() != target.syncs:
            notes.append("a replica lost its connection and had to sync again")
        if restarts:
            run["restart_s"] = restart_seconds(target.servers[-1])
        return run
