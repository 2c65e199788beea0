"""What the tests of remedies share. Each provokes a message, does what that says, and ends with `move`."""

import re
import shlex
import subprocess
import tempfile
from pathlib import Path

from clusters import is_up, seed_flags
from contents import assert_same
from harness import PATIENCE_S, Server, Side, caught_up, follow, new_port, wait


def filled[S: Side](side: S) -> S:
    """Gives it keys in every shard."""
    for n in range(16):
        side.call("RPUSH", f"list:{n}", "a", n)
    return side


def taken(pattern: str, said: str) -> str:
    """The pattern's group in a message."""
    found = re.search(pattern, said)
    assert found, f"{pattern!r} is not in:\n{said}"
    return found[1]


def new_folder() -> Path:
    return Path(tempfile.mkdtemp())


def shell(command: str) -> str:
    return subprocess.run(shlex.split(command), check=True, stdout=subprocess.PIPE, text=True, timeout=PATIENCE_S).stdout


def cluster_of_one(*flags: object) -> Server:
    port = new_port()
    node = Server("slotcast", [*seed_flags([port]), *flags], port)
    wait_serving(node)
    return node


def wait_serving(node: Server) -> None:
    wait("it serves", lambda: is_up(node) and node.call("EXISTS", "none") == 0)


def restart_with(node: Server, *flags: object) -> None:
    node.terminate()
    node.words += flags
    node.launch()


def with_password(side: Side) -> str:
    return side.url.replace("//", f"//:{side.password}@") if isinstance(side, Server) and side.password else side.url


def move(source: Side, target: Side, *flags: object, urls: tuple[str, str] | None = None, env: dict[str, str] | None = None) -> None:
    """Follows a write, finishes, and compares the sides, both with --verify and without."""
    sides = urls or (source.url, target.url)
    tool = follow(*sides, *flags, env=env)
    tool.wait_for("following: lag")
    caught_up(source, target, tool)
    follow(*sides, *flags, "--finish", env=env).ends(0)
    tool.ends(0)
    assert_same(source, target)
    follow(with_password(source), with_password(target), "--verify").ends(0, " 0 different, 0 not compared")
