"""Where the servers' binaries are."""

import os
import shutil

import pytest

from clusters import TARGET
from conda_servers import REDIS_6, REDIS_8
from valkey import find_valkey

SLOTCAST = os.path.abspath(os.environ.get("SLOTCAST_BINARY", TARGET / "ci/slotcast"))


def binary(kind: str) -> str:
    """Of "slotcast", "redis6", "redis7" (the system's redis-server), "redis8" or "valkey"."""
    found = find_valkey() if kind == "valkey" else {"slotcast": SLOTCAST, "redis6": REDIS_6, "redis7": "redis-server", "redis8": REDIS_8}[kind]
    if not found or not shutil.which(found):
        pytest.skip(f"{kind} is not installed" + (", which takes micromamba" if kind in ("redis6", "redis8") else ""))
    return str(found)
