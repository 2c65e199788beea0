"""Makes a folder slow or small for one process, with the library of crates/testkit/src/bad_disk.c."""

import os
import struct
import subprocess
import tempfile
from pathlib import Path

from clusters import ROOT
from harness import Server

CONTROLS = ["hung", "bytes_per_second", "sync_nanos", "capacity", "holds_output", "busy_until"]
WORD = struct.Struct("q")


class BadDisk:
    """It is healthy at first. A process with `env` is on it."""

    def __init__(self, folder: Path) -> None:
        library = Path(tempfile.gettempdir()) / "bad_disk.so"
        if not library.exists():
            source = ROOT / "crates/testkit/src/bad_disk.c"
            subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-O1", "-U_FORTIFY_SOURCE", source, "-ldl", "-o", library], check=True)
        self.controls, path = tempfile.mkstemp()
        os.ftruncate(self.controls, WORD.size * len(CONTROLS))
        self.env = {"LD_PRELOAD": str(library), "BAD_DISK_FOLDER": str(folder), "BAD_DISK_CONTROLS": path}

    def set(self, **faults: int) -> None:
        """Takes names of `CONTROLS`; 0 ends a fault."""
        for name, value in faults.items():
            os.pwrite(self.controls, WORD.pack(value), WORD.size * CONTROLS.index(name))


def restart_on_bad_disk(node: Server) -> BadDisk:
    disk = BadDisk(node.folder)
    node.env |= disk.env
    node.restart()
    return disk
