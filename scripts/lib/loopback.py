"""Ports that no other test on this machine takes.

That nobody listens on a port is not enough: a node may be about to start there, or be down for a moment. So all tests, in any
language, claim ten ports at a time by holding the first of them by UDP until they release them or their process ends.
"""

import random
import socket
import threading
from collections.abc import Iterable
from contextlib import ExitStack

HOST = "127.0.0.1"
BLOCK = 10
BUS_OFFSET = 10000
# From a node's port to its further ones, by directive.
OFFSETS = {"tls-port": 1000, "replica-port": 2000, "standalone-port": 3000, "sentinel-port": 4000}
# With their bus ports, these lie below the ports that the system gives to outgoing connections.
BASES = range(11000, 20000, BLOCK)

_claims: dict[int, ExitStack] = {}
_unused: list[int] = []
_lock = threading.Lock()


def is_free(port: int, host: str = HOST) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True


def claim(ports: list[int], host: str) -> bool:
    """Claims the blocks of all these ports, or of none."""
    with ExitStack() as held:
        try:
            for first in {port - port % BLOCK for port in ports}:
                held.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, first))
        except OSError:
            return False
        if not all(is_free(port, host) for port in ports):
            return False
        _claims[ports[0]] = held.pop_all()
    return True


def free_base_port(count: int, offsets: Iterable[int] = OFFSETS.values(), bases: range = BASES, host: str = HOST) -> int:
    """The first of `count` ports in a row. Their bus ports and those at the `offsets` from them are claimed too."""
    distances = [offset + at for offset in (0, BUS_OFFSET, *offsets) for at in range(max(count, BLOCK))]
    # Tests that seed `random` must not all try the same ports.
    for base in random.SystemRandom().sample(bases, len(bases)):
        if claim([base + distance for distance in distances], host):
            return base
    raise RuntimeError(f"no {count} ports in a row are free between {bases.start} and {bases.stop}")


def release(base: int) -> None:
    """Gives up what `free_base_port` has claimed. A long run of benchmarks starts more clusters than there are ports for."""
    _claims.pop(base).close()


def new_port() -> int:
    """One port, with its bus port."""
    with _lock:
        if not _unused:
            base = free_base_port(BLOCK, offsets=())
            _unused.extend(range(base, base + BLOCK))
        return _unused.pop(0)
