"""Where the servers' binaries are."""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from clusters import ROOT
from conda_servers import REDIS_8, install_server
from valkey import find_valkey

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
SLOTCAST = os.path.abspath(os.environ.get("SLOTCAST_BINARY", TARGET / "ci/slotcast"))
BULLMQ = ROOT / "tests/clients/programs/node_modules/bullmq"
REDIS_6 = TARGET / "redis6/bin/redis-server"
INSTALL_S = 300


class Skipped(Exception):
    """This machine cannot run the test; the text says why."""


def install() -> None:
    """Before tests run side by side. What cannot be installed makes its tests skip."""
    find_valkey()
    install_redis_8()
    if not BULLMQ.exists():
        attempt([str(ROOT / "tests/clients/run"), "--install", "--only", "BullMQ"])


def install_redis_8() -> None:
    install_server(REDIS_8)


def install_redis_6() -> None:
    """Only one long test needs it, and calls this itself."""
    if not REDIS_6.exists() and shutil.which("micromamba"):
        attempt(["micromamba", "create", "-q", "-y", "-p", str(REDIS_6.parents[1]), "-c", "conda-forge", "redis-server=6.2"])


def attempt(words: list[str]) -> None:
    with contextlib.suppress(subprocess.TimeoutExpired):
        subprocess.run(words, check=False, timeout=INSTALL_S)


def binary(kind: str) -> str:
    """Of "slotcast", "redis6", "redis7" (the system's redis-server), "redis8" or "valkey"."""
    found = find_valkey() if kind == "valkey" else {"slotcast": SLOTCAST, "redis6": REDIS_6, "redis7": "redis-server", "redis8": REDIS_8}[kind]
    if not found or not shutil.which(found):
        raise Skipped(f"{kind} is not installed" + (", which takes micromamba" if kind in ("redis6", "redis8") else ""))
    return str(found)
