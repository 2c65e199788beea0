"""Distance between servers on one machine: they reach each other through a proxy that delays every byte, and clients reach them directly."""

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from loopback import BUS_OFFSET


@dataclass(frozen=True)
class Delay:
    """So many milliseconds each way. Nodes count from 1."""

    proxy: Path
    ms: float

    def host(self, node: int | str) -> str:
        return f"127.0.1.{node}"

    def flags(self, node: int | str) -> list[str]:
        """Nodes are told the proxy's address, and clients the one where the node listens."""
        return ["--cluster-announce-ip", self.host(node),
                "--cluster-announce-hostname", "127.0.0.1", "--cluster-preferred-endpoint-type", "hostname"]

    def start(self, stack: ExitStack, ports: Sequence[int], offsets: Sequence[int] = ()) -> None:
        """slotcast replicates over the bus and Valkey over the clients' port, so the proxy serves both, and the ports at `offsets`."""
        pairs = [f"{self.host(node)}:{port + offset}=127.0.0.1:{port + offset}"
                 for node, port in enumerate(ports, 1) for offset in (0, BUS_OFFSET, *offsets)]
        # It ends when its input is closed.
        stack.enter_context(subprocess.Popen([self.proxy, str(round(self.ms * 1000)), *pairs], stdin=subprocess.PIPE))
