"""The load generator for caches that evict: a miss is a figure there, not a fault."""

import itertools
import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from measure import CONNECTIONS, Load
from sections import Setup
from sides import Report
from targets import Target

LONGEST_RUN_S = 600
# A run that drew the keys of the one before would find them in the cache.
SEEDS = itertools.count(1)


@contextmanager
def started(setup: Setup, target: Target, *words: object) -> Iterator[subprocess.Popen[str]]:
    """The generator at work on `target`; it does not outlive the context."""
    flags = ["--server", f"127.0.0.1:{target.port}", "--connections", CONNECTIONS, "--seed", next(SEEDS)]
    command = Load(setup.load_binary, target.load_cores, [*flags, *(["--cluster"] if target.clustered else []), *words]).command
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def begin(process: subprocess.Popen[str]) -> None:
    """Lets one that was started with --gated send."""
    print(file=process.stdin, flush=True)


def finish(process: subprocess.Popen[str]) -> Report:
    """Its report; raises if a reply was an error. This ends a run with --gated, and waits for any other."""
    output, errors = process.communicate(timeout=LONGEST_RUN_S)
    if process.returncode != 0:
        raise RuntimeError(f"the load generator failed: {errors.strip()}")
    report: Report = json.loads(output)
    if report["errors"] or not report["operations"]:
        raise RuntimeError(f"{report['errors']} error replies in {report['operations']} operations, first: {report['first_error']}")
    return report


def generate(setup: Setup, target: Target, *words: object) -> Report:
    """One whole run."""
    with started(setup, target, *words) as process:
        return finish(process)
