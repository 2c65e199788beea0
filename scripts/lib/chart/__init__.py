"""The charts of scripts/bench. matplotlib draws them, in a virtual environment below `target`."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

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


def draw(report: dict[str, list[dict[str, Any]]], file: Path) -> bool:
    """`report` is what --json writes. Returns whether it has anything to draw. Of two charts, the second gets `-lasting` in its name."""
    files = {"chart.plot": file} if report["latency"] else {}
    if any(row["timelines"] for row in report["lasting"]):
        files["chart.timeline"] = file.with_stem(f"{file.stem}-lasting") if files else file
    for module, path in files.items():
        words: list[str | Path] = [python().absolute(), "-m", module, path.absolute()]
        subprocess.run(words, cwd=HERE.parent, input=json.dumps(report), text=True, check=True)
    return bool(files)
