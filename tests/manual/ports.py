"""Replaces a page's ports with free ones, so that it reaches neither another page's servers nor the user's."""

import random
import re
import socket
import threading
import time

from blocks import Failure

BUS_OFFSET = 10000
RELEASE_TIMEOUT_S = 30
# Ports are replaced in groups of ten and keep their last digit, because scripts/cluster numbers its nodes consecutively
# and expands `701{node}`. The pages use 70xx, 710x, 720x, 730x, 6379, 638x, 912x and 26379.
PAGE_PORT = re.compile(r"\b(70\d|7[123]0|63[78]|912|2637)(?=\d\b|\{node\})")
# 21000 to 21999: with their bus ports, these lie below the range that Linux takes outgoing ports from.
_unused_groups = random.sample(range(2100, 2200), 100)
_lock = threading.Lock()
_claims: list[socket.socket] = []


def is_free(port: int) -> bool:
    """Is no listener on any address? Only binds; connects to nothing."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", port))
        except OSError:
            return False
    return True


def taken_ports(group: int) -> list[int]:
    ports = (group * 10 + digit + offset for digit in range(10) for offset in (0, BUS_OFFSET))
    return [port for port in ports if not is_free(port)]


def claim(group: int) -> bool:
    """Holds the group's first port by UDP until this process ends, which is how all tests claim ten ports."""
    held = socket.socket(type=socket.SOCK_DGRAM)
    try:
        held.bind(("127.0.0.1", group * 10))
    except OSError:
        held.close()
        return False
    _claims.append(held)
    return True


def free_group() -> int:
    with _lock:
        while _unused_groups:
            group = _unused_groups.pop()
            if claim(group) and not taken_ports(group):
                return group
    raise Failure("no ten consecutive ports are free between 21000 and 21999")


class Ports:
    """The ports of one page."""

    def __init__(self) -> None:
        self.groups: dict[str, int] = {}

    def rewrite(self, text: str) -> str:
        return PAGE_PORT.sub(lambda match: str(self.group(match[1])), text)

    def group(self, prefix: str) -> int:
        if prefix not in self.groups:
            self.groups[prefix] = free_group()
        return self.groups[prefix]

    def await_released(self) -> None:
        """Waits, because SHUTDOWN closes the client's connection before the process has ended."""
        deadline = time.monotonic() + RELEASE_TIMEOUT_S
        while taken := [port for group in self.groups.values() for port in taken_ports(group)]:
            if time.monotonic() > deadline:
                raise Failure(f"servers still listen on {taken}")
            time.sleep(0.1)
