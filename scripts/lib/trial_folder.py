"""Lets scripts/cluster inspect and end a cluster when no built program can, as after `cargo clean`.

crates/tools/src/cli/trial/node.rs describes the files. Needs only Python's standard library, on Linux or macOS.
"""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from resp import ask
from waiting import NOT_YET, wait_until

SIGNALS = {"kill": signal.SIGKILL, "pause": signal.SIGSTOP, "resume": signal.SIGCONT}
WITHOUT_PROGRAM = (*SIGNALS, "status", "stop", "down", "clean")
EXIT_CODES = {"good": 0, "degraded": 1, "down": 2}
STOP_S = 30
REPLY_S = 2


class Node(NamedTuple):
    port: int
    folder: Path

    def process(self) -> tuple[int | None, str]:
        """Its pid and state. The start time must be the recorded one, since a pid alone may be another program's by now."""
        with suppress(FileNotFoundError, ProcessLookupError, ValueError):
            pid, recorded = self.folder.with_suffix(".pid").read_text().split()
            if recorded.isdigit():
                stat = Path(f"/proc/{int(pid)}/stat").read_text().rpartition(")")[2].split()
                state, has_threads, birth = stat[0], stat[17] != "1", stat[19]
            else:
                ps = ["ps", "-o", "stat=", "-o", "lstart=", "-p", pid]
                env = {"PATH": os.environ["PATH"], "LC_ALL": "C", "TZ": "UTC0"}
                state, *started = subprocess.run(ps, env=env, capture_output=True, text=True, check=False).stdout.split()
                has_threads, birth = "l" in state, "-".join(started)
            # A zombie's other threads still hold its ports and files.
            if int(pid) > 0 and birth == recorded and (state[0] != "Z" or has_threads):
                return int(pid), "paused" if state[0] == "T" else "running"
        return None, "stopped"

    def pid(self) -> int | None:
        return self.process()[0]

    def send(self, *signals: int) -> None:
        for number in signals:
            if pid := self.pid():
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def remove(self) -> None:
        if self.folder.is_symlink():
            self.folder.unlink()
        elif (self.folder / "node-id").exists() or self.folder.with_suffix(".pid").exists():
            shutil.rmtree(self.folder)
        else:  # A user's folder may have a number for its name, and a log beside it.
            self.folder.rmdir()
        for suffix in (".pid", ".log"):
            self.folder.with_suffix(suffix).unlink(missing_ok=True)


def nodes_in(data: Path) -> list[Node]:
    folders = {file.with_suffix("") for pattern in ("*.pid", "*.log") for file in data.glob(pattern)}
    return sorted(Node(int(folder.name), folder) for folder in folders if folder.name.isdecimal() and folder.is_dir())


def end_nodes(nodes: list[Node], *signals: int) -> None:
    for node in nodes:
        node.send(*signals)
    wait_until("the nodes have stopped", lambda: not any(map(Node.pid, nodes)), STOP_S)


def print_status(nodes: list[Node], base_port: int) -> int:
    health = ["down", "No node answers."]
    print("node  port   pid      state")
    for node in nodes:
        pid, state = node.process()
        print(f"{node.port - base_port + 1:<6}{node.port:<7}{pid or '-':<9}{state}")
        # A node that is cut off takes the others for dead, so all are asked until one serves.
        if state == "running" and health[0] == "down":
            with suppress(*NOT_YET):
                health = ask(node.port, "CLUSTER", "HEALTH", timeout=REPLY_S)
    print(*health[1:], "not all slots are served" if health[0] == "down" else "all 16384 slots are served", sep="\n")
    return EXIT_CODES.get(health[0], EXIT_CODES["degraded"])


def run_without_program(command: str, data: Path, base_port: int, number: int | None) -> int:
    """Runs one of WITHOUT_PROGRAM on the node with this number, or on all; returns the exit code."""
    nodes = [node for node in nodes_in(data) if number in (None, node.port - base_port + 1)]
    if number is not None and not any(map(Node.pid, nodes)):
        sys.exit(f"scripts/cluster: node {number} is not running")
    if command == "status":
        return print_status(nodes, base_port)
    if command in SIGNALS:
        nodes[0].send(SIGNALS[command])
        return 0
    try:
        end_nodes(nodes, signal.SIGCONT, signal.SIGTERM)
    except TimeoutError:
        if command == "stop":
            raise
        end_nodes(nodes, signal.SIGKILL)
    if command == "clean":
        for node in nodes:
            node.remove()
        with suppress(OSError):  # It stays if it holds other files.
            data.rmdir()
    return 0
