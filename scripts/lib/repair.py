"""Time and peak memory of repairs, backup and restore while a client writes: a section of scripts/bench."""

import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from clusters import free_base_port, wait_until
from measure import Spread
from sections import Row, Setup
from targets import ask, info, limited, peak_rss

MIB = 2**20
NODES = (0, 1, 2)
# The node that is killed and repaired. Clients and tools speak to the first.
REPAIRED = 2
STANDALONE_OFFSET = 3000
METRICS_OFFSET = 4000
# Of maxmemory. Nothing is evicted, so a restore can bring every key back.
FILL = 0.98
# The part of the keys from which their size in memory is learnt, and the part that a node misses and finds in the log.
SAMPLE_PART = 20
MISSED_PART = 10
WRITES_PER_S = 2000
# A leader keeps its log for a follower that has been silent for less than a minute.
FORGOTTEN_S = 62
LONGEST_S = 900
POLL_S = 0.02
PEAK = "peak RSS / maxmemory"
PEAK_GOAL = 1.3
GOAL_FROM_MIB = 1024
COLUMNS = {"seconds": "seconds", "seconds_per_gb": "seconds per GB", "third_node_mib": "peak RSS of the third node, MB",
           "other_nodes_mib": "of the others, MB", "tool_mib": "of the tool, MB", "writes_per_s": "writes a second",
           "failed_writes": "failed writes"}


class Trio:
    """Three nodes that each hold all keys. Unlike scripts/cluster it waits for nothing when it starts one."""

    def __init__(self, stack: ExitStack, binary: str, flags: Sequence[str]) -> None:
        self.binary, self.flags = binary, flags
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="slotcast-bench-")))
        base = free_base_port(len(NODES))
        self.ports: list[int] = [base + node for node in NODES]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for node in NODES:
            self.start(node)
            stack.callback(self.kill, node)
        self.wait_until_whole()

    def start(self, node: int) -> None:
        port, folder = self.ports[node], self.folder / str(node)
        folder.mkdir(exist_ok=True)
        words = [self.binary, "--port", port, "--bind", "127.0.0.1", "--dir", folder, "--standalone-port", port + STANDALONE_OFFSET,
                 "--metrics-port", port + METRICS_OFFSET, "--cluster-enabled", "yes", *self.flags,
                 "--cluster-seeds", *(f"127.0.0.1:{seed}" for seed in self.ports)]
        with (folder / "log").open("w") as log:
            self.processes[node] = subprocess.Popen(list(map(str, words)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, node: int) -> None:
        if process := self.processes.pop(node, None):
            process.kill()
            process.wait()

    def log(self, node: int) -> str:
        """Since its last start."""
        return (self.folder / str(node) / "log").read_text()

    def is_ready(self, node: int) -> bool:
        """Whether all its replicas are up to date."""
        if self.processes[node].poll() is not None:
            raise RuntimeError(f"node {node + 1} has ended:\n{self.log(node)[-2000:]}")
        with closing(HTTPConnection("127.0.0.1", self.ports[node] + METRICS_OFFSET, timeout=10)) as connection:
            connection.request("GET", "/ready")
            return connection.getresponse().status == 200

    def wait_until_whole(self) -> None:
        wait_until("a whole cluster", lambda: all(map(self.is_ready, NODES)) and ask(self.ports[0], "CLUSTER", "HEALTH")[0] == "good",
                   LONGEST_S)

    def bring_back(self) -> None:
        self.start(REPAIRED)
        self.wait_until_whole()

    def save(self) -> None:
        """Has the nodes that run write snapshots."""
        ports = [self.ports[node] for node in self.processes]
        for port in ports:
            ask(port, "BGSAVE")
        wait_until("snapshots", lambda: all(info(port, "persistence")["rdb_bgsave_in_progress"] == "0" for port in ports), LONGEST_S)

    def forget_peaks(self) -> None:
        for process in self.processes.values():
            Path(f"/proc/{process.pid}/clear_refs").write_text("5")

    def run_tool(self, *words: object) -> int:
        """Gives its peak RSS. That is polled, because getrusage would count this process's pages from before the exec."""
        peak, output, deadline = 0, self.folder / "tool.log", time.monotonic() + LONGEST_S
        with output.open("w") as log, subprocess.Popen([self.binary, *map(str, words)], stdout=log, stderr=log) as tool:
            while tool.poll() is None and time.monotonic() < deadline:
                with suppress(KeyError):  # It has just ended.
                    peak = peak_rss(tool.pid)
                time.sleep(POLL_S)
            tool.kill()
        if tool.returncode != 0:
            raise RuntimeError(f"slotcast {words[0]} failed: {output.read_text()[-2000:]}")
        return peak


class Client:
    """The load generator at a standalone port, where a change of leader is only a pause."""

    def __init__(self, binary: str, port: int, value: int) -> None:
        self.port, self.value, self.keys = port, value, 0
        self.command = [str(binary), "--server", f"127.0.0.1:{port + STANDALONE_OFFSET}", "--value", str(value), "--connections", "32"]

    def write(self, keys: int) -> None:
        """Each of the first keys once."""
        words = [*self.command, "--op", "fill", "--pipeline", "8", "--keys", str(max(keys, 1))]
        report = json.loads(subprocess.run(words, stdout=subprocess.PIPE, check=True, timeout=LONGEST_S).stdout)
        if report["errors"]:
            raise RuntimeError(f"{report['errors']} error replies while filling, first: {report['first_error']}")

    def fill(self, mib: int) -> None:
        sample = max(mib * MIB // self.value // SAMPLE_PART, 1)
        self.write(sample)
        self.keys = int(FILL * mib * MIB * sample / int(info(self.port, "memory")["used_memory"]))
        self.write(self.keys)

    @contextmanager
    def writing(self, figures: dict[str, float]) -> Iterator[None]:
        """Overwrites random keys meanwhile, and notes in `figures` how that went."""
        words = [*self.command, "--op", "set", "--keys", str(self.keys), "--rate", str(WRITES_PER_S), "--gated"]
        with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                print(file=process.stdin, flush=True)
                yield
                report = json.loads(process.communicate(timeout=LONGEST_S)[0])
            finally:
                process.kill()
        figures.update(writes_per_s=report["operations"] / report["seconds"], failed_writes=report["errors"])


def events(trio: Trio, client: Client) -> Iterator[tuple[str, Callable[[], int | None]]]:
    """Prepares each event, and gives what is to be measured; that returns the peak RSS of its tool, if it has one."""
    trio.kill(REPAIRED)
    yield "restart", trio.bring_back
    trio.kill(REPAIRED)
    client.write(client.keys // MISSED_PART)
    yield "catch-up by log", trio.bring_back

    trio.kill(REPAIRED)
    forgotten = time.monotonic() + FORGOTTEN_S
    client.write(client.keys // SAMPLE_PART)
    trio.save()
    time.sleep(max(forgotten - time.monotonic(), 1))
    yield "catch-up by snapshot", trio.bring_back

    trio.kill(REPAIRED)
    for lost in ("wal", "snapshots"):
        shutil.rmtree(trio.folder / str(REPAIRED) / lost)
    yield "rebuild", trio.bring_back

    url, backup = f"127.0.0.1:{trio.ports[0]}", trio.folder / "backup"
    yield "backup", lambda: trio.run_tool("backup", url, backup)
    ask(trio.ports[0] + STANDALONE_OFFSET, "FLUSHALL")
    yield "restore", lambda: trio.run_tool("restore", "--replace", backup, url)


def measured(setup: Setup, mib: int, shards: int, value: int) -> Iterator[Row]:
    """All events on one cluster, which is filled once."""
    with ExitStack() as stack:
        trio = Trio(stack, setup.kinds[0].binary, [*limited(mib), "--cluster-shards", str(shards)])
        client = Client(setup.load_binary, trio.ports[0], value)
        client.fill(mib)
        trio.wait_until_whole()
        for event, run in events(trio, client):
            figures: dict[str, float] = {}
            trio.forget_peaks()
            with client.writing(figures):
                began = time.monotonic()
                tool = run()
                seconds = time.monotonic() - began
            peaks = [peak_rss(trio.processes[node].pid) / MIB for node in NODES]
            figures.update(seconds=seconds, seconds_per_gb=seconds * 1024 / mib, third_node_mib=peaks[REPAIRED],
                           other_nodes_mib=max(peaks[:REPAIRED]))
            case = f"{event}, {mib} MB, {shards} shard{'s' * (shards > 1)}"
            row = Row(case, {"slotcast": figures}, {PEAK: Spread.of([max(peaks) / mib])})
            if mib >= GOAL_FROM_MIB:
                row.goal = (PEAK, "<=", PEAK_GOAL)
            snapshots = trio.log(REPAIRED).count("installing a snapshot")
            if tool is not None:
                figures["tool_mib"] = tool / MIB
            elif snapshots < shards if event in ("catch-up by snapshot", "rebuild") else snapshots > 0:
                row.notes.append(f"it took {snapshots} snapshots")
            if (keys := ask(trio.ports[REPAIRED] + STANDALONE_OFFSET, "DBSIZE")) != client.keys:
                row.notes.append(f"{keys} of {client.keys} keys are left")
            yield row


def table(rows: Sequence[Row]) -> str:
    """In Markdown."""
    lines = [["event", *COLUMNS.values(), PEAK], ["---"] * (len(COLUMNS) + 2)]
    for row in rows:
        figures = row.figures["slotcast"]
        cells = [f"{figures[name]:,.{int(name.startswith('seconds'))}f}" if name in figures else "" for name in COLUMNS]
        lines.append(["; ".join([row.case, *row.notes]), *cells, f"{row.ratios[PEAK].median:.2f}"])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def repair(setup: Setup, sizes: Sequence[int], shards: Sequence[int], value: int) -> Iterator[Row]:
    """Three full nodes under 2,000 SETs a second; each event once. A repair lasts from the third node's start until health is good."""
    if not setup.wanted("repair", ""):  # type: ignore[operator]
        return
    rows = []
    for mib in sizes:
        for count in shards:
            for row in measured(setup, mib, count, value):
                rows.append(row)
                yield row
    print(f"\n{table(rows)}")
