"""Runs the load generator, slotcast-load."""

import json
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from subprocess import PIPE
from typing import Any

from benchmarks.report import Sample
from benchmarks.setup import Setup
from benchmarks.targets import Target, pinned

# The generator's flags by name. True stands for a flag without a value, None for the generator's default, and "request" for the
# words after "--". Unless a load says otherwise, it has 50 connections and the --keys and --seconds of scripts/bench.
Load = dict[str, Any]

CONNECTIONS = 50


@dataclass(frozen=True)
class Tolerance:
    """What does not fail a run: overrunning by `grace_s`, misses, error replies, no reply at all."""

    grace_s: float
    misses: bool = False
    errors: bool = False
    silence: bool = False


STRICT = Tolerance(30)
FILLING = Tolerance(180)
EVICTING = Tolerance(600, misses=True)
COUNTING_ERRORS = Tolerance(600, misses=True, errors=True)


def plain(ops: Iterable[str], pipelines: Sequence[int], value: int = 64) -> dict[str, Load]:
    """Loads of GET or SET, by their names."""
    return {f"{op.upper()} {value}B p{pipeline}": {"op": op, "value": value, "pipeline": pipeline} for op in ops for pipeline in pipelines}


def call(request: Sequence[object], pipeline: int = 16) -> Load:
    """The generator replaces each run of # in the request by random digits. Commands with ";" between them are one operation."""
    return {"op": "call", "pipeline": pipeline, "keys": None, "request": request}


class Generator:
    """A running generator, which is killed when the stack closes."""

    def __init__(self, stack: ExitStack, setup: Setup, target: Target, load: Load) -> None:
        flags = {"server": f"127.0.0.1:{target.port}", "cluster": target.clustered, "connections": CONNECTIONS, "keys": setup.keys,
                 "seconds": setup.seconds, **load}
        request = ["--", *flags.pop("request")] if "request" in flags else []
        words: list[object] = [*pinned(target.load_cores), setup.load_binary]
        for name, value in flags.items():
            if value is not None and value is not False:
                words += [f"--{name}"] if value is True else [f"--{name}", value]
        self.name = f"{request[1] if request else load['op']} at {target.name}"
        self.seconds = flags["seconds"]
        self.process = stack.enter_context(subprocess.Popen(list(map(str, words + request)), stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True))
        stack.callback(self.process.kill)

    def begin(self) -> None:
        """Lets a gated load send."""
        print(file=self.process.stdin, flush=True)

    def finish(self, tolerance: Tolerance) -> Sample:
        """Ends a gated load, or waits for any other. Returns the generator's report."""
        output, errors = self.process.communicate(timeout=self.seconds + tolerance.grace_s)
        if self.process.returncode != 0:
            raise RuntimeError(f"the load generator failed on {self.name}: {errors.strip()}")
        report: Sample = json.loads(output)
        if not (report["operations"] or tolerance.silence) or (report["errors"] and not tolerance.errors):
            raise RuntimeError(f"{self.name}: {report['errors']} error replies of {report['operations']}, first: {report['first_error']}")
        if report["misses"] and not tolerance.misses:
            raise RuntimeError(f"{self.name}: {report['misses']} keys that had been written were missing")
        return report


def generate(setup: Setup, target: Target, load: Load, tolerance: Tolerance = STRICT) -> Sample:
    with ExitStack() as stack:
        return Generator(stack, setup, target, load).finish(tolerance)


def fill(setup: Setup, target: Target, keys: int, **load: object) -> None:
    """Writes each of the first keys once."""
    report = generate(setup, target, {"op": "fill", "value": 64, "pipeline": 64, "keys": keys, **load}, FILLING)
    if report["operations"] != keys:
        raise RuntimeError(f"filled {report['operations']} of {keys} keys")


def fill_by(setup: Setup, target: Target, keys: int, request: Sequence[object]) -> None:
    """Sends the request once with each key's number."""
    fill(setup, target, keys, pipeline=16, request=request)
