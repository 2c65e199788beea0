"""Proxies that make a real server look like one that is not at hand."""

import re

from gate import Gate
from harness import Server
from resp import encode

REDIS_MODULES = ("module:name=ReJSON,ver=80800", "module:name=bf,ver=80800")


def answer(lua: str) -> bytes:
    """A request whose reply is this Lua expression."""
    return encode("EVAL_RO", f"return {lua}", 0)


class Disguise(Gate):
    """Its INFO lacks the lines that match `hidden`, and has the `added` ones. `instead` replaces requests by their first words."""

    def __init__(self, server: Server, hidden: str, *added: str) -> None:
        super().__init__(server.port)
        self.server = server
        self.hidden = hidden
        self.added = added
        self.instead: dict[bytes, bytes] = {}

    def replacement(self, words: list[bytes]) -> bytes:
        if words[0] == b"INFO":
            kept = [line for line in self.server.call(*words).splitlines() if not re.search(self.hidden, line)]
            return encode("ECHO", "\r\n".join([*kept, *self.added, ""]))
        request = b" ".join(words)
        return next((other for start, other in self.instead.items() if request.startswith(start)), encode(*words))


def redis_with_modules(node: Server, *modules: str) -> Disguise:
    """No Redis at hand has JSON or Bloom filters, so a slotcast stands in. It passes the checks for PSYNC, but serves none."""
    redis = Disguise(node, "slotcast|^module:|^redis_version", "redis_version:8.0.0", *modules)
    redis.instead = {
        b"IMPORT": encode("UNKNOWN"),
        b"PSYNC": answer("{err='ERR value is not an integer or out of range'}"),
        b"REPLCONF": answer("{ok='OK'}"),
    }
    return redis
