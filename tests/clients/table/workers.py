"""A worker is a process that holds clients of one language and does what the driver asks. It makes no decisions and repeats nothing.

A request is a line `number, cell, operation, key, value`, and its reply `number, ok or error, text`, both separated by tabs.
Requests run side by side. An absent value is empty, and a list is separated by spaces.

| open PORTS PASSWORD  | connects; with a password also by TLS                                        |
| set, get, delete     | a string                                                                     |
| list PATTERN         | the matching keys, in the way that the library offers                        |
| put, cached, hits    | writes; reads through the client-side cache; counts that cache's hits        |
| clear CACHE ENTRIES  | Spring: fills a cache, clears it, and lists the entries that are left        |
| login USER           | Spring: saves a session of one second; `true` if the index has it            |
| expired USERS        | Spring: `true` if the application has heard that all their sessions expired  |
| lock, health         | Spring: `true` if a new lock is granted exactly once; fails unless it is UP  |
"""

import asyncio
import itertools
import os
import subprocess
from pathlib import Path

from suites import JVM, PYTHON

HERE = Path(__file__).resolve().parent
COMMANDS = {
    "java": ["java", *JVM, "-cp", f"{HERE}/java/target/classes:{HERE}/java/target/dependency/*", "table.Worker"],
    "go": [HERE / "go/target/worker"],
    "python": [PYTHON, HERE / "python/worker.py"],
    "node": ["node", HERE / "node/worker.mjs"],
}


def trusting(authority):
    """The environment in which every language trusts this certificate authority."""
    store = authority.with_suffix(".p12")
    words = ["keytool", "-importcert", "-noprompt", "-file", authority, "-keystore", store, "-storepass", "public"]
    subprocess.run(words, check=True, capture_output=True)
    java = f"-Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=public"
    return {"SSL_CERT_FILE": str(authority), "NODE_EXTRA_CA_CERTS": str(authority), "_JAVA_OPTIONS": java}


class Worker:
    def __init__(self, language, log, environment):
        self.language = language
        self.log = log
        self.environment = os.environ | environment
        self.numbers = itertools.count()
        self.waiting = {}

    async def __aenter__(self):
        with self.log.open("w") as log:
            # In a session of its own, a worker with one thread gets its share of the cores beside the JVMs.
            options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "start_new_session": True}
            self.process = await asyncio.create_subprocess_exec(*COMMANDS[self.language], env=self.environment, **options)
        self.reader = asyncio.create_task(self.read_replies())
        return self

    async def __aexit__(self, *_):
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()
        await self.reader

    def ended(self):
        return RuntimeError(f"the {self.language} worker has ended: {self.log.read_text()[-2000:]}")

    async def read_replies(self):
        try:
            async for line in self.process.stdout:
                number, status, text = line.decode().rstrip("\n").split("\t", 2)
                reply = self.waiting.pop(int(number))
                if not reply.cancelled():
                    reply.set_result((status == "ok", text))
        finally:
            for reply in self.waiting.values():
                if not reply.cancelled():
                    reply.set_exception(self.ended())

    async def call(self, cell, operation, key, value):
        """Whether the operation succeeded, and its result or error."""
        if self.reader.done():
            raise self.ended()
        number = next(self.numbers)
        self.waiting[number] = asyncio.get_running_loop().create_future()
        self.process.stdin.write(f"{number}\t{cell}\t{operation}\t{key}\t{value}\n".encode())
        return await self.waiting[number]
