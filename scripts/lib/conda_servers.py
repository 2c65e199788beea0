"""Redis and Valkey from conda-forge, installed below `target` on first use. Redis 8 and Valkey 9 are built with jemalloc."""

import contextlib
import shutil
import subprocess
from pathlib import Path

from clusters import TARGET

REDIS_6 = TARGET / "redis6/bin/redis-server"
REDIS_8 = TARGET / "redis8/bin/redis-server"
# The Valkey from PyPI uses libc's allocator, and so cannot defragment.
VALKEY_9 = TARGET / "valkey9/bin/valkey-server"
PACKAGES = {REDIS_6: "redis-server=6.2", REDIS_8: "redis-server=8.8", VALKEY_9: "valkey-server=9.1"}
INSTALL_S = 300


def install_server(binary: Path) -> bool:
    """Returns whether the binary is there afterwards. Installing takes micromamba."""
    if not binary.exists() and shutil.which("micromamba"):
        words = ["micromamba", "create", "-q", "-y", "-p", str(binary.parents[1]), "-c", "conda-forge", PACKAGES[binary]]
        with contextlib.suppress(subprocess.TimeoutExpired):
            subprocess.run(words, check=False, timeout=INSTALL_S)
    return binary.exists()
