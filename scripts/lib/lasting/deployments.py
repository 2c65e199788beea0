"""Starts a deployment with no flags but those of the method, and kills it afterwards."""

import os
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from clusters import MASTERS, SLOTS, free_base_port, wait_until
from sections import Setup
from servers import Kind, Server
from targets import DEFAULT_BACKLOG_MIB, EVERYWHERE, FORMED_WITHIN_S, Replicated, Target, ask, limited
from valkey import beside_valkey

from .cases import CACHE_MIB, FULL_SCALE_KEYS, Deployment

METRICS_OFFSET = 4000
RESTARTED_WITHIN_S = 900
# Between a deployment's start and its first request, at full size.
SETTLE_S = 2.0


def scaled(setup: Setup, amount: int) -> int:
    """A size or a count of the method, in proportion to --keys."""
    return max(amount * setup.keys // FULL_SCALE_KEYS, 1)


class Defaults(Kind):
    """slotcast with its default number of threads."""

    def flags(self, _threads: int) -> list[str]:
        return []


class ThreeNodes(Target):
    """A slotcast cluster whose processes are children of this one, so that a restart can be timed from its first moment."""

    clustered = True

    def __init__(self, stack: ExitStack, kind: Kind, flags: Sequence[str], environment: Mapping[str, str]) -> None:
        base = free_base_port(MASTERS)
        ports = list(range(base, base + MASTERS))
        flags = ["--cluster-enabled", "yes", *flags, "--cluster-seeds", *(f"127.0.0.1:{port}" for port in ports)]
        self.servers = []
        for port in ports:
            self.servers.append(stack.enter_context(Server(kind, EVERYWHERE, extra=flags, port=port, environment=environment)))
            # A graceful stop would hand leaderships over and write snapshots that nobody reads.
            stack.callback(self.kill, self.servers[-1])
        super().__init__(kind.name, ports, [server.process.pid for server in self.servers])
        # The load generator follows no redirect, so the leaderships must be where they will stay.
        wait_until("the nodes lead equal parts of the slots", lambda: all(map(self.sees_even_parts, ports)), FORMED_WITHIN_S)

    @staticmethod
    def kill(server: Server) -> None:
        server.process.kill()
        server.process.wait()

    def sees_even_parts(self, port: int) -> bool:
        led = dict.fromkeys(self.ports, 0)
        for first, last, leader, *_ in ask(port, "CLUSTER", "SLOTS"):
            led[leader[1]] += last - first + 1
        return sum(led.values()) == SLOTS and max(led.values()) < 1.1 * min(led.values()) and ask(port, "CLUSTER", "HEALTH")[0] == "good"

    def restart_seconds(self) -> float:
        """Kills the last node. The time from its new start until all its replicas are up to date and health is good."""
        server = self.servers[-1]
        metrics_port, log = server.port + METRICS_OFFSET, Path(server.folder) / "server.log"

        def is_back() -> bool:
            if server.process.poll() is not None:
                raise RuntimeError(f"the restarted node has ended:\n{log.read_text()[-2000:]}")
            with closing(HTTPConnection("127.0.0.1", metrics_port, timeout=10)) as connection:
                connection.request("GET", "/ready")
                return connection.getresponse().status == 200 and ask(server.port, "CLUSTER", "HEALTH")[0] == "good"

        self.kill(server)
        began = time.monotonic()
        with log.open("w") as output:
            words = [*map(str, server.process.args), "--metrics-port", str(metrics_port)]
            server.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self.pids[-1] = server.process.pid
        wait_until("the restarted node is up to date", is_back, RESTARTED_WITHIN_S)
        return time.monotonic() - began


def start(stack: ExitStack, setup: Setup, deployment: Deployment, environment: Mapping[str, str]) -> Target:
    """Either kind holds the cache three times."""
    mib = scaled(setup, CACHE_MIB)
    if deployment.program != "valkey":
        binary = setup.earlier if deployment.program == "earlier" else setup.kinds[0].binary
        return ThreeNodes(stack, Defaults(deployment.name, binary), [*limited(mib), *deployment.flags], environment)
    kind = beside_valkey(setup)[1]
    if kind.name != "valkey":
        raise RuntimeError("there is no Valkey to measure beside: name one with --valkey")
    # The backlog counts against maxmemory, so it shrinks with the cache.
    backlog = ["--repl-backlog-size", str(scaled(setup, DEFAULT_BACKLOG_MIB << 20))]
    return Replicated(stack, kind, [*limited(max(mib // MASTERS, 1)), *backlog, *deployment.flags], keeps_replicas=False)


@contextmanager
def running(setup: Setup, deployment: Deployment, environment: Mapping[str, str] | None = None) -> Iterator[Target]:
    """Fresh and empty. It leaves no disk writes behind for the next one."""
    with ExitStack() as stack:
        stack.callback(os.sync)
        target = start(stack, setup, deployment, environment or {})
        time.sleep(SETTLE_S * min(setup.keys / FULL_SCALE_KEYS, 1))
        yield target
