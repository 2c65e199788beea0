"""A proxy before a target, which holds back or loses chosen batches, so that a fault comes at an exact moment."""

import contextlib
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass

from harness import HOST, PATIENCE_S
from resp import Connection, encode


@dataclass
class Batch:
    """An IMPORT APPLY."""

    words: list[bytes]

    @property
    def slot(self) -> int:
        return int(self.words[2])

    @property
    def position(self) -> bytes:
        return self.words[6]

    @property
    def requests(self) -> bytes:
        return b"".join(self.words[11:])


def no_batch(_: Batch) -> bool:
    return False


class Gate:
    """Before a single node or a standalone port. A batch that it `holds` gets no reply; one that it `loses` is only acknowledged."""

    def __init__(self, port: int) -> None:
        self.target_port = port
        self.holds: Callable[[Batch], bool] = no_batch
        self.loses: Callable[[Batch], bool] = no_batch
        self.held: list[Batch] = []
        self.passed: list[Batch] = []
        self.listener = socket.create_server((HOST, 0))
        self.url = f"redis://{HOST}:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def deliver(self, batches: list[Batch]) -> None:
        """Sends them late, or once more."""
        with Connection(self.target_port, timeout=PATIENCE_S) as target:
            for batch in batches.copy():
                target.call(*batch.words)

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.pass_requests, args=(self.listener.accept()[0],), daemon=True).start()

    def pass_requests(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError, ValueError), client, socket.create_connection((HOST, self.target_port)) as target:
            threading.Thread(target=pass_replies, args=(target, client), daemon=True).start()
            reader = client.makefile("rb")
            while line := reader.readline():
                sized = [(length := int(reader.readline()[1:]), reader.read(length + 2)[:-2]) for _ in range(int(line[1:]))]
                if any(len(word) != length for length, word in sized):
                    break
                target.sendall(self.replacement([word for _, word in sized]))
            target.shutdown(socket.SHUT_WR)

    def replacement(self, words: list[bytes]) -> bytes:
        if words == [b"CLUSTER", b"HEALTH"]:
            return encode("CLUSTER", "SLOTS")  # An error; otherwise the tool would find the nodes' own ports.
        if words[:2] == [b"IMPORT", b"APPLY"]:
            batch = Batch(words)
            if self.holds(batch):
                self.held.append(batch)
                return b""
            if self.loses(batch):
                return encode("ECHO", batch.position)
            self.passed.append(batch)
        return encode(*words)


def pass_replies(target: socket.socket, client: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while reply := target.recv(1 << 16):
            client.sendall(reply)
