"""A proxy before a target, which holds back or loses chosen batches, so that a fault comes at an exact moment."""

from collections.abc import Callable
from dataclasses import dataclass

from harness import PATIENCE_S
from proxy import Link, Proxy
from resp import Connection, encode, read_requests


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


class Gate(Proxy):
    """Before a single node or a standalone port. A batch that it `holds` gets no reply; one that it `loses` is only acknowledged."""

    def __init__(self, port: int) -> None:
        self.target_port = port
        self.holds: Callable[[Batch], bool] = no_batch
        self.loses: Callable[[Batch], bool] = no_batch
        self.held: list[Batch] = []
        self.passed: list[Batch] = []
        super().__init__(port)

    def deliver(self, batches: list[Batch]) -> None:
        """Sends them late, or once more."""
        with Connection(self.target_port, timeout=PATIENCE_S) as target:
            for batch in batches.copy():
                target.call(*batch.words)

    def pass_requests(self, link: Link) -> None:
        for words in read_requests(link.client):
            link.server.sendall(self.replacement(words))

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
