"""What a block must achieve, and shell commands that test it."""

from typing import NamedTuple


class Check(NamedTuple):
    """`command` runs in the page's shell after the one block that contains `after`, and must succeed."""

    after: str
    claim: str
    command: str


def prints(command: str, expected: str) -> str:
    return f'diff <(echo "{expected}") <({command})'


def printed(pattern: str) -> str:
    """The block's own output has a line that matches."""
    return f'grep -qE -- "{pattern}" "$OUTPUT"'


def not_printed(pattern: str) -> str:
    return prints(f'grep -cE -- "{pattern}" "$OUTPUT" || true', "0")


def has_key(node: str, key: str = "hello", value: str = "world") -> str:
    return prints(f"redis-cli -c {node} get {key}", value)


def has_field(node: str, field: str) -> str:
    return f"redis-cli {node} cluster info | grep -w {field}"


def eventually(command: str) -> str:
    """For what a page describes as going on after its block; the block's time limit applies."""
    return f"until {command}; do sleep 0.1; done"
