"""Ends every process that this one has started, directly or not, and no other. Needs Linux."""

import ctypes
import os
import signal
from contextlib import suppress
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans() -> None:
    """Makes orphaned descendants our children. A process group would miss the nodes that scripts/cluster detaches."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_CHILD_SUBREAPER) failed")


def children() -> list[int]:
    found: list[int] = []
    for entry in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # The process may end while we look.
            parent = Path("/proc", entry, "stat").read_bytes().rpartition(b")")[2].split()[1]
            if int(parent) == os.getpid():
                found.append(int(entry))
    return found


def kill_descendants() -> None:
    """Kills one generation at a time: the children of a killed process become ours."""
    while pids := children():
        for pid in pids:
            with suppress(ProcessLookupError, ChildProcessError):  # Another thread may reap it first.
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
