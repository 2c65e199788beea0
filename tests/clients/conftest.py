import fcntl
import os
import tempfile
from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--against", choices=["slotcast", "redis"], default="slotcast")
    parser.addoption("--only", nargs="+", metavar="CLIENT", help="part of a client's name, e.g. ioredis")
    parser.addoption("--no-faults", action="store_true", help="leave the failover loop out")
    parser.addoption("--kills", type=int, default=0, metavar="N", help="only kill nodes, N times, under the failover loop")
    parser.addoption("--moves", type=int, default=0, metavar="N", help="only move slots, N times, under the failover loop")
    parser.addoption("--upgrade-from", type=Path, metavar="BINARY", help="only upgrade from this release, under the failover loop")


def pytest_configure():
    # The clients reach only our nodes, and Node would parse the machine's authorities at each of its hundreds of starts.
    os.environ.pop("NODE_EXTRA_CA_CERTS", None)


def pytest_collection_modifyitems(config, items):
    """Deselects the tests that the options leave without a client, which pytest would list as skipped."""
    unused = [item for item in items if any("empty parameter set" in mark.kwargs.get("reason", "") for mark in item.iter_markers("skip"))]
    config.hook.pytest_deselected(items=unused)
    items[:] = [item for item in items if item not in unused]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Keeps other workers' tests away from one that is marked `alone`. scripts/pytest gives each run its own temporary folder."""
    with Path(tempfile.gettempdir(), "alone.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        return (yield)
