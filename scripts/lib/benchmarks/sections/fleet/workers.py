"""Real processes that read through a near cache.

Each prints `ready` once it holds its keys, answers a line on its standard input with a line of JSON, and ends when that input is
closed. An answer has `reads` and `hits` so far. Some libraries add `flushes`, the `changes` heard and the newest `generation` read.
"""

import json
import select
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

from benchmarks.near_programs import node_package, python_with
from benchmarks.report import Sample
from benchmarks.sections.fleet.deployment import Deployment
from benchmarks.setup import build
from clusters import ROOT
from waiting import PATIENCE_S, wait_until

HERE = Path(__file__).parent
LIBRARIES = ("django", "node", "rust")
PREFIX = "shop:"
READS_PER_SECOND = 10
# A worker whose reads stall has no misses either.
LEAST_READS_PER_SECOND = 9
KEYS = 20
# Enough for a median, and too few to saturate two cores if each hears every write.
FEW = 3
# Many more would starve the nodes into elections.
STARTING_AT_ONCE = 2
SESSIONS_DATABASE = 1
MAX_STALENESS_S = 2.0


class Program:
    """A process that is questioned by lines. It is killed when the stack closes."""

    def __init__(self, stack: ExitStack, name: str, words: Sequence[object]) -> None:
        self.name = name
        self.process = stack.enter_context(subprocess.Popen(list(map(str, words)), stdin=PIPE, stdout=PIPE, bufsize=0))
        stack.callback(self.process.kill)

    def line(self) -> bytes:
        assert self.process.stdout
        if not select.select([self.process.stdout], [], [], PATIENCE_S)[0]:
            raise TimeoutError(f"{self.name} has been silent for {PATIENCE_S} s")
        if not (line := self.process.stdout.readline()):
            raise RuntimeError(f"{self.name} has ended")
        return line

    def wait_ready(self) -> None:
        if (line := self.line()) != b"ready\n":
            raise RuntimeError(f"{self.name} printed {line!r} instead of ready")

    def tell(self, line: str) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n".encode())

    def report(self) -> Sample:
        self.tell("report")
        return dict(json.loads(self.line()))


class Workers:
    """Processes of one library that read the same keys, which this writes first. They use the ports that the manual gives them."""

    def __init__(self, deployment: Deployment, kind: str, prefix: str = PREFIX, rate: int = READS_PER_SECOND, tree: Path = ROOT) -> None:
        self.deployment = deployment
        self.kind = kind
        self.prefix = prefix
        self.rate = rate
        self.tree = tree
        if kind == "django":
            self.keys = deployment.keys_in_every_shard(f"{prefix}1:", KEYS)
        else:
            self.keys = [f"{prefix}k{number}" for number in range(KEYS)]
        deployment.change(self.keys)

    def command(self, ports: Sequence[int]) -> list[object]:
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
        common = [addresses, self.prefix, self.rate]
        if self.kind == "django":
            # Released packages refuse every database but 0.
            sessions = SESSIONS_DATABASE if self.tree == ROOT else 0
            return [*python_with(self.tree), HERE / "django_worker.py", *common, len(self.keys), sessions]
        if self.kind == "node":
            return ["node", HERE / "node_worker.mjs", *common, len(self.keys), node_package(self.tree)]
        return [self.deployment.setup.options.fleet_worker or build("slotcast-near-cache", "fleet_worker"), *common]

    def start(self, stack: ExitStack, count: int, ports: Sequence[int] = (), is_control: bool = False) -> list[Program]:
        """A control does the same with a cache that is only in its own memory. Rust has none."""
        usual_ports = self.deployment.standalone_ports if self.kind == "django" else self.deployment.ports
        words = [*self.command(ports or usual_ports), *(["--control"] if is_control else [])]
        started: list[Program] = []
        while len(started) < count:
            batch = [Program(stack, f"a {self.kind} worker", words) for _ in range(min(STARTING_AT_ONCE, count - len(started)))]
            for program in batch:
                program.wait_ready()
            started += batch
        return started

    def check_freshness(self, programs: Sequence[Program]) -> None:
        """Changes the keys, and waits until every worker has fetched one again."""
        before = [program.report() for program in programs]
        self.deployment.change(self.keys)
        for program, earlier in zip(programs, before, strict=True):
            self.wait_for_fetch(program, earlier)

    def wait_for_fetch(self, program: Program, earlier: Sample) -> None:
        def has_fetched() -> bool:
            report = program.report()
            generation = self.deployment.generation
            return misses(report) > misses(earlier) and report.get("generation", generation) == generation

        wait_until(f"{program.name} reads a changed key", has_fetched, tolerated=())


def misses(report: Sample) -> int:
    """The reads that were no hits, failed ones too."""
    return report["reads"] - report["hits"]
