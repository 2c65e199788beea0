"""Replaces a page's ports with free ones, so that it reaches neither another page's servers nor the user's."""

import itertools
import re

from loopback import BLOCK, BUS_OFFSET, free_base_port, is_free
from waiting import wait_until

RELEASE_TIMEOUT_S = 30
# Ports are replaced in groups of ten and keep their last digit, because scripts/cluster numbers its nodes consecutively
# and expands `701{node}`. The pages use 70xx, 710x, 720x, 730x, 6379, 638x, 912x and 26379.
PAGE_PORT = re.compile(r"\b(70\d|7[123]0|63[78]|912|2637)(?=\d\b|\{node\})")
# With their bus ports, these lie below the range that Linux takes outgoing ports from.
BASES = range(21000, 22000, BLOCK)
# The pages' servers listen on several addresses.
ANY_ADDRESS = ""


class Ports:
    """The ports of one page."""

    def __init__(self) -> None:
        self.groups: dict[str, int] = {}

    def rewrite(self, text: str) -> str:
        return PAGE_PORT.sub(lambda match: str(self.group(match[1])), text)

    def group(self, prefix: str) -> int:
        if prefix not in self.groups:
            self.groups[prefix] = free_base_port(BLOCK, (), BASES, ANY_ADDRESS) // BLOCK
        return self.groups[prefix]

    def await_released(self) -> None:
        """Waits, because SHUTDOWN closes the client's connection before the process has ended."""
        for group, digit, offset in itertools.product(self.groups.values(), range(BLOCK), (0, BUS_OFFSET)):
            port = group * BLOCK + digit + offset
            wait_until(f"no server listens on {port}", lambda port=port: is_free(port, ANY_ADDRESS), RELEASE_TIMEOUT_S)
