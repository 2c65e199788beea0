"""Tests of `slotcast follow` on real servers. Each has a process and a folder of its own, and need not stop what it starts."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from descendants import adopt_orphans, kill_descendants

LIMIT_S = 300
SHOWN_LINES = 12


def pytest_collection_modifyitems(items):
    # These take longest, so they start first.
    items.sort(key=lambda item: item.path.stem != "test_moving")
    for item in items:
        item.add_marker(pytest.mark.timeout(LIMIT_S, func_only=True))


@pytest.fixture(autouse=True)
def own_folder(request, options):
    folder = Path(tempfile.mkdtemp())
    os.environ["TMPDIR"] = tempfile.tempdir = str(folder)
    adopt_orphans()
    yield
    kill_descendants()
    for log in sorted(folder.glob("*/*.log")):
        for line in log.read_text(errors="replace").splitlines()[-SHOWN_LINES:]:
            print(f"{log.parent.name}: {line[:300]}")
    if options.keep_logs:
        shutil.copytree(folder, options.keep_logs / request.path.stem / request.node.name, dirs_exist_ok=True)
    shutil.rmtree(folder, ignore_errors=True)
