"""Notes when a deployment writes snapshots.

INFO tells only of the saves that a client has asked for, not of those that a replica begins by itself. So this looks for
unfinished files, which also costs the servers no request.
"""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from targets import ask

# slotcast's snapshots; Valkey's rewrites of its append-only file, and its RDB files.
UNFINISHED = ("snapshots/*.part", "temp-*")
POLL_S = 0.1


@contextmanager
def watching(ports: Sequence[int]) -> Iterator[list[float]]:
    """Gives a list that gets the Unix time of each look at which any of these servers was writing one."""
    folders = [Path(ask(port, "CONFIG", "GET", "dir")[1]) for port in ports]
    moments: list[float] = []
    over = threading.Event()

    def watch() -> None:
        while not over.wait(POLL_S):
            if any(any(folder.glob(pattern)) for folder in folders for pattern in UNFINISHED):
                moments.append(time.time())

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield moments
    finally:
        over.set()
        thread.join()
