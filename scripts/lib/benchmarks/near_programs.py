"""The programs by which scripts/bench measures the near caches. Each prints one JSON object."""

import json
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path

from benchmarks.report import Sample
from clusters import ROOT, TARGET
from suites import PYTHON, install

LIBRARIES = ("rust", "node")
PYTHON_LIBRARIES = ("python", "django")
LONGEST_RUN_S = 1800


@cache
def python_with(tree: Path) -> Sequence[object]:
    """The command for a Python that has Django, redis-py and the near cache of `tree`. Nothing is written into another tree."""
    install()
    return ["env", f"PYTHONPATH={tree}/clients/python/src", PYTHON, *([] if tree == ROOT else ["-B"])]


def node_package(tree: Path) -> Path:
    """The folder of the near cache for Node. Only our own gets its dependencies installed."""
    package = tree / "clients/node"
    if tree == ROOT and not (package / "node_modules").exists():
        subprocess.run(["npm", "ci", "--silent"], cwd=package, check=True)
    return package


@cache
def near_program(library: str, name: str, tree: Path = ROOT) -> Sequence[object]:
    """The command that runs one with the library of `tree`. Nothing is written into another tree."""
    if library == "node":
        other = [] if tree == ROOT else ["--package", node_package(tree)]
        return ["node", node_package(ROOT) / f"bench/{name}.js", *other]
    if library in PYTHON_LIBRARIES:
        return [*python_with(tree), Path(__file__).with_name(f"python_{name}.py"), *(["--django"] if library == "django" else [])]
    target = TARGET if tree == ROOT else TARGET / "earlier" / tree.name
    build = ["cargo", "build", "--release", "--quiet", "--locked", "-p", "slotcast-near-cache", "--example", name]
    subprocess.run([*build, "--target-dir", str(target)], cwd=tree, check=True)
    return [target / "release/examples" / name]


def run_program(command: Sequence[object], port: int, stdin: bytes = b"", timeout: float = LONGEST_RUN_S, **flags: object) -> Sample:
    words = [*command, "--server", f"127.0.0.1:{port}", *(word for name, value in flags.items() for word in (f"--{name}", value))]
    done = subprocess.run(list(map(str, words)), input=stdin, stdout=subprocess.PIPE, timeout=timeout, check=True)
    return dict(json.loads(done.stdout))
