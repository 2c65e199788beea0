"""Which cases of the section are to be measured."""

from collections.abc import Callable
from typing import cast

from resp import ReplyError
from sections import Row, Setup
from servers import Server

POLICIES = {"lru": "allkeys-lru", "adaptive": "allkeys-adaptive"}


def is_wanted(setup: Setup, case: str) -> bool:
    """`--only` may give a case's whole name, one of its parts, or its first parts: a-b-c is also b and a-b.

    The hyphens make each name one word. As words of their own, "single" and "cluster" would choose the sections of those names.
    """
    parts = case.split("-")
    beginnings = ["-".join(parts[:count]) for count in range(2, len(parts) + 1)]
    return cast(Callable[[str, str], bool], setup.wanted)("full", " ".join(parts + beginnings))


def refusal(setup: Setup, case: str, policy: str) -> Row | None:
    """The row that stands for a case if the binary, an older one for instance, does not know its policy."""
    with Server(setup.kinds[0], [0]) as server:
        try:
            server.call("CONFIG", "SET", "maxmemory-policy", policy)
        except ReplyError as error:
            return Row(case, {}, {}, notes=[f"not measured, {policy} is refused: {error}"])
    return None
