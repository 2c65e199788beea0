"""Runs a `console` block, and compares what each command prints with the replies that the page shows.

A line `...` stands for any number of lines, and `...` within a line for any text. Empty lines and the width of spaces do not count.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

from blocks import Failure
from checks import eventually
from sandbox import Sandbox, tail


@dataclass
class Exchange:
    command: str
    replies: list[str] = field(default_factory=list)


def exchanges(transcript: str) -> list[Exchange]:
    found: list[Exchange] = []
    for line in transcript.splitlines():
        if line.startswith("$ "):
            found.append(Exchange(line[2:]))
        elif not found:
            raise Failure("a console block begins with a `$ ` prompt")
        elif found[-1].command.endswith("\\"):
            found[-1].command += f"\n{line}"
        else:
            found[-1].replies.append(line)
    return found


def squeezed(lines: list[str]) -> list[str]:
    return [" ".join(line.split()) + "\n" for line in lines if line.strip()]


def matches(shown: str, printed: str) -> bool:
    pattern = ""
    for line in squeezed(shown.splitlines()):
        pattern += r"(.*\n)*" if line == "...\n" else ".*".join(map(re.escape, line.split("...")))
    return re.fullmatch(pattern, "".join(squeezed(printed.splitlines()))) is not None


def script_for(exchange: Exchange) -> str:
    if exchange.command.startswith("slotcast status") and "health: good" in exchange.replies:
        # On a busy machine a replica can lag at any moment, so the output to compare is that of the call which finds good health.
        return eventually(f"STATUS_OUTPUT=$({exchange.command} 2>&1)") + '\necho "$STATUS_OUTPUT"'
    is_captured = re.search(r"[|>]|\$\(", exchange.command)
    return exchange.command if is_captured else f"export AT_TERMINAL=yes\n{exchange.command}\nunset AT_TERMINAL"


def run_transcript(sandbox: Sandbox, transcript: str) -> Path:
    """Returns a file with the output of all its commands."""
    printed = ""
    for exchange in exchanges(transcript):
        shown = sandbox.rewrite("\n".join(exchange.replies))
        output = sandbox.run(script_for(exchange), expects_error="(error)" in shown)
        replies = output.read_text(errors="replace")
        if not matches(shown, replies) or replies.count("(error)") != shown.count("(error)"):
            raise Failure(f"`{exchange.command}` printed something else than the page shows: {tail(output)}")
        printed += replies
    output = output.with_suffix(".all")
    output.write_text(printed)
    return output
