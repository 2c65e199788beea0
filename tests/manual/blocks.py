"""Extracts the shell blocks of a Markdown page."""

import re
from dataclasses import dataclass, replace
from pathlib import Path

# A block without a language counts as shell, so that none escapes the test by omitting it.
SHELL_LANGUAGES = {"", "sh", "bash", "shell", "console"}
# The production machines of the pages, for which machines.py has stand-ins.
NETWORK = "10.0.0."
ADDRESS = re.compile(r"\b\d+\.\d+\.\d+\.\d+\b")


class Failure(Exception):
    """A page does not work as written; the text says why."""


@dataclass(frozen=True)
class Block:
    line: int
    heading: str
    text: str
    is_transcript: bool = False


def shell_blocks(markdown: str) -> list[Block]:
    blocks: list[Block] = []
    heading = ""
    lines = enumerate(markdown.splitlines(), 1)
    for number, line in lines:
        if line.startswith("#"):
            heading = line.lstrip("# ")
        elif line.lstrip().startswith("```"):
            body: list[str] = []
            for _, inner in lines:
                if inner.strip() == "```":
                    break
                body.append(inner)
            if line.strip("` ") in SHELL_LANGUAGES:
                blocks.append(Block(number, heading, "\n".join(body), line.strip("` ") == "console"))
    return blocks


def refuse_unpastable(block: Block) -> None:
    if not block.is_transcript and re.search(r"^\$ ", block.text, re.MULTILINE):
        raise Failure(f"the block at line {block.line} has a `$ ` prompt, which cannot be pasted")
    for address in ADDRESS.findall(block.text):
        if not address.startswith(("127.", NETWORK)):
            raise Failure(f"the block at line {block.line} names {address}, which is neither loopback nor in machines.py")


def read_blocks(page: Path, not_run: dict[str, str]) -> list[Block]:
    """The page's shell blocks without the lines in `not_run`, each of which must occur."""
    blocks = shell_blocks(page.read_text())
    for block in blocks:
        refuse_unpastable(block)
    for line in not_run:
        if not any(line in block.text.splitlines() for block in blocks):
            raise Failure(f"no block has the line {line!r}, which expectations.py exempts")
    runnable: list[Block] = []
    for block in blocks:
        if kept := [line for line in block.text.splitlines() if line not in not_run]:
            runnable.append(replace(block, text="\n".join(kept)))
    if not runnable:
        raise Failure("the page has no shell block")
    return runnable
