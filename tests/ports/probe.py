"""A connection that keeps the RESP type of each reply, which is part of what is compared."""

import shlex
from typing import Any, NamedTuple

from harness import PATIENCE_S
from resp import Closed, Connection, encode


class Frame(NamedTuple):
    kind: str
    value: Any

    def plain(self) -> Any:
        return [part.plain() for part in self.value] if isinstance(self.value, list) else self.value

    def pairs(self) -> dict[str, Frame]:
        return {name.value: value for name, value in zip(self.value[::2], self.value[1::2])}

    def __repr__(self) -> str:
        return f"{self.kind}{self.value}"


CLOSED = Frame("closed", "")

# What one side has shown, by subject and case. The manual lists differences by subject.
Observations = dict[tuple[str, str], object]


class Probe(Connection):
    def __init__(self, port: int, protocol: int = 2) -> None:
        super().__init__(port, timeout=PATIENCE_S)
        if protocol == 3:
            self.ask("HELLO", 3)

    def ask(self, *words: object) -> Frame:
        self.send(encode(*words))
        return self.frame()

    def ask_all(self, requests: list[list[object]]) -> list[Frame]:
        """In one write."""
        self.send(b"".join(encode(*words) for words in requests))
        return [self.frame() for _ in requests]

    def frame(self) -> Frame:
        try:
            return self.read()
        except Closed:
            return CLOSED

    def build(self, kind: str, value: Any) -> Frame:
        if isinstance(value, bytes):
            value = value.decode(errors="replace")
        return Frame(kind, value.removeprefix("txt:") if kind == "=" else value)


def parse(text: str) -> list[list[object]]:
    """Requests with `;` between them, quoted as in a shell. `@` stands for the hash tag of the first shard."""
    return [shlex.split(line) for line in text.replace("@", "{b}").split(";") if line.strip()]


def ask(port: int, *words: object) -> Frame:
    """On a new connection."""
    try:
        with Probe(port) as probe:
            return probe.ask(*words)
    except ConnectionError:
        return CLOSED


def command_names(port: int) -> set[str]:
    """A server's commands, with subcommands in the place of their containers: `GET`, `CLIENT ID`."""
    names = set()
    for name, arity, *_, subcommands in ask(port, "COMMAND").plain():
        names.update(subcommand[0] for subcommand in subcommands)
        if not subcommands or arity == "-1":
            names.add(name)
    return {name.upper().replace("|", " ") for name in names}


def error_class(reply: Frame) -> str:
    """Clients go by an error's code. Redis's versions word the rest differently."""
    is_refused = reply.value.startswith(("ERR unknown command", "ERR unknown subcommand '")) or "is not supported:" in reply.value
    return "no such command" if is_refused else "-" + reply.value.split()[0]
