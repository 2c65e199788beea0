"""A running application that is built on a recipe, and what it has acknowledged.

An application answers each line of its input with a line `ok TEXT` or `error TEXT`, and repeats nothing by itself:

  write NAME     stores "Hello, NAME" in a cache entry, a session or a job's result; answers with its key, cookie or id
  read RECEIPT   answers with what is stored under that key, cookie or id
"""

import contextlib
import os
import select
import signal
import subprocess

import projects
from deployment import PATIENCE_S
from resp import ReplyError
from waiting import wait_until

# So many keys all but certainly reach each of three shards.
WRITES = 20


class Application:
    def __init__(self, recipe, cluster):
        self.recipe = recipe
        self.cluster = cluster
        self.folder = cluster.folder / recipe.name
        self.folder.mkdir()
        self.log = self.folder / "log"
        self.log.touch()
        self.command = None
        self.process = None
        self.acknowledged = {}

    def start(self):
        self.stop()
        self.command = self.command or projects.BY_HEADING[self.recipe.name](self.folder, self.recipe.code_for(self.cluster))
        environment = os.environ | {"SESSION_SECRET": "public", "REDISCLI_AUTH": self.cluster.password}
        if self.cluster.password:
            # Python reads SSL_CERT_FILE too, which would hide a recipe that does not name the CA.
            variable = "SSL_CERT_FILE" if self.recipe.name == "Go" else "NODE_EXTRA_CA_CERTS"
            environment[variable] = str(self.cluster.folder / "ca.crt")
        with self.log.open("a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.process = subprocess.Popen(self.command, cwd=self.folder, env=environment, text=True, start_new_session=True, **pipes)

    def stop(self):
        if self.process:
            # The group includes Celery's worker.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def call(self, request):
        with contextlib.suppress(BrokenPipeError):
            print(request, file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], PATIENCE_S)[0]:
            raise RuntimeError(f"no answer to {request!r} within {PATIENCE_S} s")
        status, _, text = self.process.stdout.readline().rstrip("\n").partition(" ")
        if status == "error":
            raise ReplyError(text)
        if status != "ok":
            raise RuntimeError(f"the application printed {status} {text}" if status else "the application has ended")
        return text

    def use(self):
        """Writes, and then reads all that was ever acknowledged. Raises ReplyError if a call fails."""
        for _ in range(WRITES):
            name = f"{self.process.pid}-{len(self.acknowledged)}"
            self.acknowledged[name] = self.call(f"write {name}")
        for name, receipt in self.acknowledged.items():
            found = self.call(f"read {receipt}")
            if found != f"Hello, {name}":
                raise RuntimeError(f"the acknowledged write of {name} reads as {found!r}")
        return True

    def wait_working(self):
        """Calls may fail while a client finds its node, but a wrong value ends the wait."""
        wait_until("all calls succeed", self.use, PATIENCE_S)

    def start_working(self):
        self.start()
        self.wait_working()
