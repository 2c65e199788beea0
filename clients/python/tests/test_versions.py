"""Runs other tests again with hiredis, and with older versions of redis-py."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fixtures import IS_LONG, Case

SHORT = [f"test_servers.{kind}.test_tls_with_a_user_in_the_url" for kind in ("Threads", "Asyncio")]
SHORT += ["test_reads.Threads.test_other_commands_are_followed_by_fresh_reads", "test_host.Logs.test_pushes_are_not_logged"]
LONG = ["test_reads", "test_servers", "test_network", "test_processes", "test_costs.Threads", "test_overlap", "test_host.Logs"]
HIREDIS = "hiredis==3.5.0"


def installed(pin):
    folder = Path(sys.prefix) / "pins" / pin
    if not folder.exists():
        folder.parent.mkdir(exist_ok=True)
        partial = Path(tempfile.mkdtemp(dir=folder.parent))
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-compile", "--disable-pip-version-check"]
        subprocess.run([*pip, "--target", partial, pin], check=True)
        partial.rename(folder)
    return str(folder)


class Versions(Case):
    def check(self, *pins):
        path = os.pathsep.join([*map(installed, pins), os.environ["PYTHONPATH"]])
        environment = os.environ | {"PYTHONPATH": path, "NEAR_CACHE_PORT": str(self.port)}
        command = [sys.executable, "-m", "unittest", *(LONG if IS_LONG else SHORT)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)

    def test_the_newest_with_hiredis(self):
        self.check(HIREDIS)

    def test_the_oldest(self):
        self.check("redis==5.2.0")

    @pytest.mark.long
    def test_the_others(self):
        for pins in (["redis==5.2.0", HIREDIS], ["redis==6.4.0", HIREDIS], ["redis==7.4.1"]):
            with self.subTest(pins):
                self.check(*pins)
