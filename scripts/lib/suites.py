"""The suites of scripts/pytest, and how to install what each needs."""

import fcntl
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from clusters import ROOT, TARGET
from conda_servers import REDIS_8, install_server
from valkey import find_valkey

ENVIRONMENT = TARGET / "pytest"
PYTHON = ENVIRONMENT / "bin/python"
REDIS_RS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "tests/clients/redis-rs/target")).resolve() / "debug/slotcast-redis-rs"
INSTALL_S = 1800
# A JVM that compiles cheaply and collects on one thread leaves the cores to the nodes.
JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xms256m", "-Xmn64m", "-XX:MetaspaceSize=256m"]
# Verifying the libraries' bytecode at each start checks nothing of ours.
JVM += ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]

Need = Callable[[], object]


class Suite(NamedTuple):
    # For pytest. Tests on real processes mostly wait, so there may be more workers than cores.
    options: str = ""
    needs: Sequence[Need] = ()


def build(folder: Path, *words: str | Path) -> None:
    environment = os.environ | {"MAVEN_OPTS": " ".join([*JVM, os.environ.get("MAVEN_OPTS", "")]), "CGO_ENABLED": "0"}
    subprocess.run(words, cwd=folder, env=environment, check=True, timeout=INSTALL_S)


def make(folder: Path, product: str | Path, sources: list[str], *words: str | Path) -> None:
    """Runs the command, unless its product is newer than all files that match `sources`."""
    made = folder / product
    newest = max(file.stat().st_mtime for pattern in sources for file in folder.glob(pattern))
    if not made.exists() or made.stat().st_mtime < newest:
        build(folder, *words)
        made.touch()
        os.sync()  # Else the first nodes' disk writes wait until all that is on the disk.


def npm(*folders: str) -> list[Need]:
    words = ["npm", "ci", "--no-audit", "--no-fund", "--loglevel=error"]
    return [partial(make, ROOT / folder, "node_modules/.package-lock.json", ["package-lock.json"], *words) for folder in folders]


def java_and_go(folder: str) -> list[Need]:
    maven = ["mvn", "--batch-mode", "--quiet", "clean", "compile", "dependency:copy-dependencies"]
    go = ["go", "build", "-buildvcs=false", "-o", "target/worker"]
    return [
        partial(make, ROOT / folder / "java", "target/built", ["pom.xml", "src/**/*"], *maven),
        partial(make, ROOT / folder / "go", "target/worker", ["go.*", "*.go"], *go),
    ]


def redis_rs() -> None:
    cargo: list[str | Path] = ["cargo", "build", "--quiet", "--locked", "--target-dir", REDIS_RS.parents[1]]
    make(ROOT / "tests/clients/redis-rs", REDIS_RS, ["Cargo.*", "src/**/*"], *cargo)


def tests_of_redis_py() -> None:
    build(ROOT, PYTHON, "tests/clients/redis-py/upstream.py", "--fetch")


def redis_8() -> None:
    install_server(REDIS_8)


def python_packages() -> None:
    pins = ROOT / "tests/requirements.txt"
    # A virtual environment breaks when it is moved or its Python changes.
    wanted = "\n".join([str(ENVIRONMENT), sys.version, pins.read_text()])
    stamp = ENVIRONMENT / "installed"
    if not stamp.is_file() or stamp.read_text() != wanted:
        build(ROOT, sys.executable, "-m", "venv", "--clear", ENVIRONMENT)
        build(ROOT, PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", pins)
        stamp.write_text(wanted)


def install(*suites: Suite) -> None:
    """Makes the environment, and what these suites need. A second caller waits for the first."""
    TARGET.mkdir(parents=True, exist_ok=True)
    with ENVIRONMENT.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        python_packages()
        for need in dict.fromkeys(need for suite in suites for need in suite.needs):
            need()


NODE_CLIENTS = npm("tests/clients/ioredis", "tests/clients/caches", "tests/clients/programs")
NODE_NEAR_CACHE = npm("clients/node", "tests/clients/keyv", "examples/products-api")
SUITES = {
    "clients/python/tests": Suite("-n3 --dist=loadfile"),
    "clients/python/tests/faults": Suite(),
    "tests/clients": Suite("-n4", [*NODE_CLIENTS, *NODE_NEAR_CACHE, redis_rs, tests_of_redis_py]),
    "tests/clients/table": Suite("", [*NODE_CLIENTS, *java_and_go("tests/clients/table"), redis_8]),
    "tests/compatibility": Suite(),
    "tests/follow": Suite("-n4 --forked", [*npm("tests/clients/programs"), find_valkey, redis_8]),
    "tests/golden": Suite("-n2", [find_valkey, redis_8]),
    "tests/manual": Suite(),
    "tests/near-caches": Suite("", npm("clients/node")),
    "tests/packages": Suite(),
    "tests/ports": Suite("-n3", [redis_8]),
    "tests/recipes": Suite("-n2", [*NODE_CLIENTS, *java_and_go("tests/recipes")]),
    "tests/scripts": Suite(),
}
