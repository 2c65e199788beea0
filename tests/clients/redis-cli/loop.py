"""usage: loop.py    (CLUSTER_NODE=host:port)
`redis-cli -c` in a shell loop: one process a command, each knowing one node only. Prints `running`, and when standard input
closes one line of JSON (see ../failover.py for its fields)."""

import json
import os
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path
from types import SimpleNamespace

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "programs"))
from looping import Loop

HOST, PORT = os.environ["CLUSTER_NODE"].split(":")
EVERY_S = 0.1
KEYS = 50
LIMIT_S = 20


def call(*words):
    done = subprocess.run(["redis-cli", "-c", "-h", HOST, "-p", PORT, *words], capture_output=True, text=True, timeout=LIMIT_S)
    # What isn't there, redis-cli prints as an empty line.
    reply = done.stdout.strip() or None
    if done.returncode or done.stderr or (reply and not reply.isalnum()):
        raise RuntimeError(done.stderr.strip() or reply)
    return reply


def main():
    client = SimpleNamespace(set=partial(call, "set"), get=partial(call, "get"))
    loop = Loop(client, "loop:redis-cli", KEYS)
    closed = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), closed.set()), daemon=True).start()
    loop.step(0)
    print("running", flush=True)
    loop.run(closed, EVERY_S)
    loop.check()
    print(json.dumps(loop.report), flush=True)


main()
