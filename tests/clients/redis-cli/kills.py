"""Kills each of three real nodes in turn while redis-cli writes, and reads every acknowledged write back while that node is down.

The short test runs this, so it needs nothing but Python, redis-cli and $SLOTCAST_BINARY.
"""

import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "scripts/lib"))

from clusters import ScriptedCluster
from waiting import wait_until

BATCH = 100
LIMIT_S = 60
DURATION = re.compile(r"\([\d.]+s\)")


def redis_cli(port, commands):
    """The replies, as a terminal shows them, without the duration that redis-cli prints after a slow one."""
    words = ["redis-cli", "--no-raw", "-p", str(port)]
    done = subprocess.run(words, input="\n".join(commands) + "\n", capture_output=True, text=True, timeout=LIMIT_S, check=True)
    replies = [line for line in done.stdout.splitlines() if not DURATION.fullmatch(line)]
    assert len(replies) == len(commands), f"{len(replies)} replies to {len(commands)} commands: {done.stderr[-300:]}"
    return replies


def write(port, acknowledged, stop):
    """Sets new keys to their own names. Only the write that is in flight at the kill may go without an OK."""
    errors = []
    sent = 0
    while not stop.is_set():
        keys = [f"{port}:{sent + index}" for index in range(BATCH)]
        sent += BATCH
        for index, reply in enumerate(redis_cli(port, [f"set {key} {key}" for key in keys])):
            if reply == "OK":
                acknowledged.append(keys[index])
            else:
                errors.append(reply)
        assert len(errors) <= 1 and all("UNCERTAIN" in error for error in errors), f"writes failed: {errors[:3]}"


def await_writes(writer, acknowledged):
    goal = len(acknowledged) + 2 * BATCH
    wait_until("further writes are acknowledged", lambda: writer.done() or len(acknowledged) >= goal, LIMIT_S)


def kill_under_writes(cluster, victim, acknowledged):
    survivor = victim % cluster.nodes + 1
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write, cluster.standalone_port(survivor), acknowledged, stop)
        try:
            await_writes(writer, acknowledged)
            cluster.kill(victim)
            cluster.wait_moved_away(victim)
            await_writes(writer, acknowledged)
        finally:
            stop.set()
        writer.result()
    replies = redis_cli(cluster.standalone_port(survivor), [f"get {key}" for key in acknowledged])
    lost = {key: replies[index] for index, key in enumerate(acknowledged) if replies[index] != f'"{key}"'}
    assert not lost, f"{len(lost)} acknowledged writes are lost, such as {lost.popitem()}"


def main():
    acknowledged = []
    with ScriptedCluster(plain=True) as cluster:
        for victim in range(1, cluster.nodes + 1):
            cluster.wait_all_home()
            kill_under_writes(cluster, victim, acknowledged)
            print(f"ok     node {victim} is killed, and all {len(acknowledged)} acknowledged writes are there", flush=True)
            cluster.restart(victim)
    print(f"{cluster.nodes} passed, 0 failed")


main()
