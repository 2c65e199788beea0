"""pip installs the package into empty environments outside the checkout, and it works there."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from fixtures import Case, shared_node, url

PACKAGE = Path(__file__).resolve().parents[1]
PINS = PACKAGE.parents[1] / "tests/requirements.txt"
ENVIRONMENT = {name: value for name, value in os.environ.items() if name != "PYTHONPATH" and not name.startswith("GIT_")}
PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]

PLAIN_PROGRAM = """
import asyncio, importlib.metadata, importlib.util, sys
import slotcast_near_cache as package

_, url, key = sys.argv
assert package.__file__.startswith(sys.prefix)
assert importlib.util.find_spec("django") is None
assert {"py.typed", "LICENSE"} <= {file.name for file in importlib.metadata.files("slotcast-near-cache")}
with package.NearCache(url) as cache:
    cache.get_or_load(key, lambda: ["loaded"])

async def main():
    async with package.AsyncNearCache(url) as cache:
        print(await cache.get(key))

asyncio.run(main())
"""
DJANGO_PROGRAM = """
import sys
from django.conf import settings
from django.core.cache import cache

_, url, key = sys.argv
settings.configure(CACHES={"default": {"BACKEND": "slotcast_near_cache.django.SlotcastCache", "LOCATION": url}})
cache.set(key, 41)
print(cache.incr(key))
assert sys.modules["slotcast_near_cache"].__file__.startswith(sys.prefix)
"""


class Install(Case):
    def server_port(self):
        return shared_node().port

    def setUp(self):
        """Copies the files that git tracks or would track, so that uncommitted changes count and ignored files do not."""
        super().setUp()
        self.folder = Path(self.entered(tempfile.TemporaryDirectory()))
        self.repository = self.folder / "repository"
        for name in self.call("git", "-C", PACKAGE, "ls-files", "--cached", "--others", "--exclude-standard").splitlines():
            if (PACKAGE / name).exists():
                copy = self.repository / "clients/python" / name
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(PACKAGE / name, copy)

    def call(self, *words):
        done = subprocess.run(words, cwd=self.folder, env=ENVIRONMENT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def install_and_run(self, requirement, program):
        python = self.folder / "venv/bin/python"
        self.call(sys.executable, "-m", "venv", "--without-pip", "venv")
        self.call(*PIP, "--python", python, "install", "--no-compile", "--constraint", PINS, requirement)
        shutil.rmtree(self.repository)
        return self.call(python, "-I", "-c", program, url(self.port), self.key)

    def test_from_a_wheel_without_django(self):
        self.call(*PIP, "wheel", "--no-deps", self.repository / "clients/python")
        [wheel] = self.folder.glob("slotcast_near_cache-*-py3-none-any.whl")
        self.assertEqual(self.install_and_run(wheel, PLAIN_PROGRAM), "['loaded']\n")
        self.assertEqual(self.other.get(self.key), b'["loaded"]')

    def test_from_a_git_url_with_django(self):
        git = ["git", "-C", self.repository, "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
        self.call(*git, "init")
        self.call(*git, "add", ".")
        self.call(*git, "commit", "--no-gpg-sign", "--message", "Add the package")
        # Older versions of pip refuse such a URL without a host.
        requirement = f"slotcast-near-cache[django] @ git+file://localhost{self.repository}#subdirectory=clients/python"
        self.assertEqual(self.install_and_run(requirement, DJANGO_PROGRAM), "42\n")
        self.assertEqual(self.other.get(f":1:{self.key}"), b"42")
