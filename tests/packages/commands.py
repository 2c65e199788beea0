"""Runs programs, waits for conditions, and reads the manual's shell blocks."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import waiting

sys.path.append(str(Path(__file__).resolve().parents[1] / "manual"))
from blocks import Failure, shell_blocks

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
PATIENCE_S = 120
SHOWN_CHARACTERS = 2000


def attempt(*words: str | Path, timeout: float = PATIENCE_S, **options) -> subprocess.CompletedProcess[str]:
    if "input" not in options:
        options["stdin"] = subprocess.DEVNULL
    try:
        return subprocess.run(words, capture_output=True, text=True, check=False, timeout=timeout, **options)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(str(error)) from None


def run(*words: str | Path, **options) -> str:
    """The standard output of a command that must succeed."""
    done = attempt(*words, **options)
    if done.returncode != 0:
        said = (done.stdout + done.stderr)[-SHOWN_CHARACTERS:]
        raise Failure(f"exit code {done.returncode} of {' '.join(map(str, words))[-300:]}\n{said}")
    return done.stdout


def expect(holds: object, claim: str) -> None:
    if not holds:
        raise Failure(f"expected that {claim}")


def expect_refusal(done: subprocess.CompletedProcess[str], reason: str) -> None:
    expect(done.returncode != 0 and reason in done.stderr, f"it is refused with {reason!r}, but it said {done.stderr!r}")


def wait_until(claim: str, holds: Callable[[], object]) -> None:
    waiting.wait_until(claim, holds, PATIENCE_S, pause=0.2, tolerated=())


def block(page: str, containing: str) -> str:
    """The one shell block of a page in docs/ that has this text."""
    found = [block.text for block in shell_blocks((ROOT / "docs" / page).read_text()) if containing in block.text]
    expect(len(found) == 1, f"one block of {page} contains {containing!r}, not {len(found)}")
    return found[0]


def binary() -> Path:
    return Path(os.environ["SLOTCAST_BINARY"]).resolve()


def version() -> str:
    return run(binary(), "--version").split()[1]
