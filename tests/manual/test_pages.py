"""Runs the shell blocks of the manual, as a reader would paste them.

Each page gets one bash with `set -euo pipefail`, and all pages run side by side. sandbox.py says how that bash differs
from a reader's; expectations.py lists the pages, what their blocks must achieve, and the lines that are not run.
Needs Linux, redis-cli, redis-server, curl and openssl.
"""

import os
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from blocks import Block, Failure, read_blocks
from checks import Check
from descendants import adopt_orphans, kill_descendants
from expectations import CHECKS, NOT_RUN, ONLY_SECTION, SETUP
from ports import Ports
from progress import Progress
from sandbox import ROOT, Sandbox
from transcripts import run_transcript

MEMORY_FOLDER = "/dev/shm"
SCRATCH_BYTES = 1 << 30


def checks_by_block(page: str, blocks: list[Block]) -> dict[Block, list[Check]]:
    """Fails if an edit of the page has detached a check, which would otherwise stop running unnoticed."""
    found: dict[Block, list[Check]] = {block: [] for block in blocks}
    for check in CHECKS[page]:
        matches = [block for block in blocks if check.after in block.text]
        if len(matches) != 1:
            raise Failure(f"{len(matches)} blocks contain {check.after!r}, and expectations.py expects one")
        found[matches[0]].append(check)
    return found


def run_block(sandbox: Sandbox, block: Block, checks: list[Check]) -> None:
    output = run_transcript(sandbox, block.text) if block.is_transcript else sandbox.run(block.text)
    for check in checks:
        try:
            sandbox.run(check.command, block_output=output)
        except Failure as failure:
            raise Failure(f"expected that {check.claim}, but {failure}") from None


def blocks_of(page: str) -> list[Block]:
    blocks = read_blocks(ROOT / page, NOT_RUN.get(page, {}))
    return [block for block in blocks if page not in ONLY_SECTION or block.heading == ONLY_SECTION[page]]


def run_page(page: str, folder: Path, binary: Path):
    ports = Ports()
    sandbox = Sandbox(folder, binary, ports)
    sandbox.run(SETUP.get(page, ""))
    for block, checks in checks_by_block(page, blocks_of(page)).items():
        run_block(sandbox, block, checks)
        yield block
    ports.await_released()
    yield "stopped"


def scratch_parent() -> str | None:
    """Memory, if usable: on a busy disk the fsyncs of twenty nodes stall for seconds and move leaders."""
    if not os.access(MEMORY_FOLDER, os.W_OK) or os.statvfs(MEMORY_FOLDER).f_flag & os.ST_NOEXEC:
        return None
    return MEMORY_FOLDER if shutil.disk_usage(MEMORY_FOLDER).free > SCRATCH_BYTES else None


@pytest.fixture(scope="module")
def progress(server_binary, selected):
    """Of each page. A whole page runs even if only one block is chosen, since later blocks build on earlier ones."""
    pages = selected("page")
    adopt_orphans()
    with tempfile.TemporaryDirectory(prefix="slotcast-manual-", dir=scratch_parent()) as folder, ThreadPoolExecutor(len(pages)) as pool:
        runs = [run_page(page, Path(folder, str(n)), server_binary) for n, page in enumerate(pages)]
        try:
            return dict(zip(pages, pool.map(Progress, runs)))
        finally:
            kill_descendants()


BLOCKS = [pytest.param(page, block, id=f"{page}:{block.line} ({block.heading})") for page in CHECKS for block in blocks_of(page)]
OMITTED = [
    pytest.param(page, line, id=f"{page}: {line}", marks=pytest.mark.skip(reason=reason))
    for page in CHECKS
    for line, reason in NOT_RUN.get(page, {}).items()
]


@pytest.mark.parametrize(("page", "block"), BLOCKS + OMITTED)
def test_block(page, block, progress):
    progress[page].require(block)


@pytest.mark.parametrize("page", CHECKS)
def test_page_stops_what_it_starts(page, progress):
    progress[page].require("stopped")
