"""scripts/cluster inspects and ends a running cluster without cargo and without a current program."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from clusters import ROOT, current_build
from launcher import Process
from loopback import free_base_port, is_free
from waiting import wait_until

# Has only the commands of the first release with `slotcast cluster`.
RELEASED = '#!/bin/sh\ncase "$1 $2" in "--help " | "cluster status" | "cluster down") exec "{}" "$@" ;; esac\nexit 2\n'


def test_a_cluster_can_be_ended_after_its_program_is_gone(tmp_path: Path) -> None:
    data, program, base = tmp_path / "data", tmp_path / "slotcast", free_base_port(4)
    env = {"PATH": str(tmp_path), "CARGO_TARGET_DIR": str(tmp_path)}
    (tmp_path / "ps").symlink_to(shutil.which("ps") or "ps")

    def script(*words: str, codes: tuple[int, ...] = (0,)) -> str:
        command = [sys.executable, ROOT / "scripts/cluster", f"--data={data}", f"--base-port={base}", *words]
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=180, check=False)
        assert done.returncode in codes and "cargo" not in done.stderr and "Traceback" not in done.stderr, done
        return done.stdout

    def expect(states: str) -> None:
        wait_until(states, lambda: [row.split()[3] for row in script("status", codes=(0, 1, 2)).splitlines()[1:4]] == states.split())

    shutil.copy(current_build(), program)
    try:
        script(f"--binary={program}", "up")
        program.unlink()
        wait_until("it serves", lambda: "all 16384 slots" in script("status", codes=(0, 1, 2)))
        script("pause", "3")
        expect("running running paused")
        script("resume", "3")
        script("kill", "2")
        expect("running stopped running")

        program.write_text(RELEASED.format(current_build()))
        program.chmod(0o755)
        script("stop", "3")
        expect("running stopped stopped")
        program.unlink()
        script("kill", "0", codes=(1,))
        script("stop", "0")
        assert is_free(base)
        script("status", codes=(2,))

        (data / "2024").mkdir()
        with Process("stranger", ["sleep", "600"]) as stranger:
            pid_file = data / f"{base}.pid"
            pid_file.write_text(f"{stranger.process.pid} {pid_file.read_text().split()[1]}\n")
            script("kill", "1", codes=(1,))
            script("down")
            script("clean")
            assert stranger.is_running()
        assert os.listdir(data) == ["2024"]
    finally:
        script(f"--binary={current_build()}", "down")
