"""The chart of scripts/bench. matplotlib draws it, in a virtual environment below `target`."""

import json
import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
FOLDER = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[2] / "target")) / "chart"


def python() -> Path:
    """The environment's interpreter; installed the first time, and when the pinned versions change."""
    pins, stamp = HERE / "requirements.txt", FOLDER / "installed"
    wanted = sys.version + pins.read_text()
    if not stamp.is_file() or stamp.read_text() != wanted:
        subprocess.run([sys.executable, "-m", "venv", "--clear", FOLDER], check=True)
        subprocess.run([FOLDER / "bin/pip", "install", "--quiet", "--no-compile", "--requirement", pins], check=True)
        stamp.write_text(wanted)
    return FOLDER / "bin/python"


def draw(report: object, file: Path) -> None:
    """`report` is what --json writes."""
    subprocess.run([python(), HERE / "plot.py", file], input=json.dumps(report), text=True, check=True)
