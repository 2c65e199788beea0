"""Time and peak memory of repairs, backup and restore while a client writes."""

import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from benchmarks.driver import Rows, with_table
from benchmarks.generator import Generator, Tolerance, generate
from benchmarks.report import Row, Spread, markdown
from benchmarks.setup import Kind, Setup
from benchmarks.targets import METRICS_OFFSET, MIB, Nodes, Tool, info, is_saving, limited, peak_rss, wait_until_whole
from launcher import Server
from loopback import OFFSETS
from waiting import wait_until

# The node that is killed and repaired. Clients and tools speak to the first.
REPAIRED = 2
PORTS = {"standalone-port": OFFSETS["standalone-port"], "metrics-port": METRICS_OFFSET}
# Of maxmemory. Nothing is evicted, so a restore can bring every key back.
FILL = 0.98
# The part of the keys from which their size in memory is learnt, and the part that a node misses and finds in the log.
SAMPLE_PART = 20
MISSED_PART = 10
WRITES_PER_S = 2000
# A leader keeps its log for a follower that has been silent for less than a minute.
FORGOTTEN_S = 62
LONGEST_S = 900
PEAK = "peak RSS / maxmemory"
PEAK_GOAL = 1.3
GOAL_FROM_MIB = 1024
COLUMNS = {"seconds": "seconds", "seconds_per_gb": "seconds per GB", "third_node_mib": "peak RSS of the third node, MB",
           "other_nodes_mib": "of the others, MB", "tool_mib": "of the tool, MB", "writes_per_s": "writes a second",
           "failed_writes": "failed writes"}


def events(stack: ExitStack, kind: Kind, nodes: Nodes, write_part: Callable[[int], object]) -> Iterator[tuple[str, Callable[[], int | None]]]:
    """Prepares each event, and gives what is to be measured; that returns the peak RSS of its tool, if it has one."""
    *others, repaired = nodes.servers

    def bring_back() -> None:
        repaired.spawn()
        wait_until_whole(nodes.servers)

    def run_tool(*words: object) -> int:
        tool = Tool(stack, kind, *words)
        tool.until_success()
        return tool.peak

    repaired.kill()
    yield "restart", bring_back
    repaired.kill()
    write_part(MISSED_PART)
    yield "catch-up by log", bring_back

    repaired.kill()
    forgotten = time.monotonic() + FORGOTTEN_S
    write_part(SAMPLE_PART)
    for server in others:
        server.call("BGSAVE")
    wait_until("snapshots", lambda: not any(is_saving(server.port) for server in others), LONGEST_S)
    time.sleep(max(forgotten - time.monotonic(), 1))
    yield "catch-up by snapshot", bring_back

    repaired.kill()
    for lost in ("wal", "snapshots"):
        shutil.rmtree(repaired.folder / lost)
    yield "rebuild", bring_back

    url = f"127.0.0.1:{nodes.port}"
    backup = nodes.cluster.data / "backup"
    yield "backup", lambda: run_tool("backup", url, backup)
    nodes.standalone(1).call("FLUSHALL")
    yield "restore", lambda: run_tool("restore", "--replace", backup, url)


def measured(setup: Setup, mib: int, shards: int) -> Rows:
    """All events on one cluster, which is filled once. The load goes to a standalone port, where a change of leader is only a pause."""
    load = {"value": setup.options.value, "connections": 32}

    def write(keys: int) -> None:
        generate(setup, nodes.standalone(1), load | {"op": "fill", "pipeline": 8, "keys": max(keys, 1)}, Tolerance(LONGEST_S))

    with ExitStack() as stack:
        nodes = Nodes(stack, setup.ours, limited(mib), shards=shards, offsets=PORTS)
        wait_until_whole(nodes.servers)
        sample = max(mib * MIB // load["value"] // SAMPLE_PART, 1)
        write(sample)
        keys = int(FILL * mib * MIB * sample / int(info(nodes.port, "memory")["used_memory"]))
        write(keys)
        wait_until_whole(nodes.servers)
        for event, run in events(stack, setup.ours, nodes, lambda part: write(keys // part)):
            for server in filter(Server.is_running, nodes.servers):
                # Resets the peak of RSS.
                Path(f"/proc/{server.process.pid}/clear_refs").write_text("5")
            writer = Generator(stack, setup, nodes.standalone(1), load | {"op": "set", "keys": keys, "rate": WRITES_PER_S, "gated": True})
            writer.begin()
            began = time.monotonic()
            tool = run()
            seconds = time.monotonic() - began
            report = writer.finish(Tolerance(LONGEST_S, errors=True, silence=True))
            peaks = [peak_rss(pid) / MIB for pid in nodes.pids]
            figures = {"writes_per_s": report["operations"] / report["seconds"], "failed_writes": report["errors"]}
            figures.update(seconds=seconds, seconds_per_gb=seconds * 1024 / mib, third_node_mib=peaks[REPAIRED],
                           other_nodes_mib=max(peaks[:REPAIRED]))
            case = f"{event}, {mib} MB, {shards} shard{'s' * (shards > 1)}"
            row = Row(case, {"slotcast": figures}, {PEAK: Spread.of([max(peaks) / mib])})
            if mib >= GOAL_FROM_MIB:
                row.goal = (PEAK, "<=", PEAK_GOAL)
            snapshots = nodes.servers[REPAIRED].output().count("installing a snapshot")
            if tool is not None:
                figures["tool_mib"] = tool / MIB
            elif snapshots < shards if event in ("catch-up by snapshot", "rebuild") else snapshots > 0:
                row.notes.append(f"it took {snapshots} snapshots")
            if (left := nodes.standalone(REPAIRED + 1).keys()) != keys:
                row.notes.append(f"{left} of {keys} keys are left")
            yield row


def table(rows: Sequence[Row]) -> str:
    lines = []
    for row in rows:
        figures = row.figures["slotcast"]
        cells = [f"{figures[name]:,.{int(name.startswith('seconds'))}f}" if name in figures else "" for name in COLUMNS]
        lines.append(["; ".join([row.case, *row.notes]), *cells, f"{row.ratios[PEAK].median:.2f}"])
    return markdown(["event", *COLUMNS.values(), PEAK], lines)


def repair(setup: Setup) -> Rows:
    """Three full nodes under 2,000 SETs a second; each event once. A repair lasts from the third node's start until health is good."""
    cases = product(setup.options.sizes, setup.options.shards or [3]) if setup.wants("") else ()
    return with_table((row for mib, shards in cases for row in measured(setup, mib, shards)), table)
