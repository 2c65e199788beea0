"""An operator who does what the tool's messages say, and completes the move."""

import re
import shlex

from harness import Process, Server, Side, follow


def advised(said: str, about: str = "") -> list[list[str]]:
    """The CONFIG SET commands in the lines that mention `about`."""
    return [shlex.split(command) for line in said.splitlines() if about in line for command in re.findall("`(CONFIG SET .*?)`", line)]


def obey(server: Server, said: str, about: str = "") -> None:
    commands = advised(said, about)
    assert commands, f"no advice about {about!r}:\n{said}"
    for command in commands:
        server.call(*command)


def following(source: Side | str, target: Side | str, *flags: object) -> Process:
    tool = follow(source, target, *flags)
    tool.wait_for("following: lag")
    return tool


def finish(source: Side, target: Side, *flags: object) -> str:
    """Ends and verifies the move, during which the source must have evicted nothing and never been full. Returns what --finish says."""
    said = follow(source, target, "--finish", *flags).ends(0, "the target takes writes")
    follow(source, target, "--verify").ends(0, "no difference")
    for master in source.masters():
        assert_unharmed(master)
    return said


def cut_over(source: Side, target: Side, *flags: object) -> str:
    for master in source.masters():
        master.call("CONFIG", "SET", "min-replicas-to-write", 99)
    return finish(source, target, *flags)


def assert_unharmed(server: Server) -> None:
    facts = server.info()
    assert (facts["evicted_keys"], facts.get("errorstat_OOM")) == ("0", None), (facts["evicted_keys"], facts.get("errorstat_OOM"))


def fill(server: Server, megabytes: int) -> None:
    server.call("EVAL", "for n = 1, ARGV[1] do redis.call('set', n, ARGV[2]) end", 0, megabytes * 100, "x" * 10_000)


def churn(server: Server, megabytes: int) -> None:
    """Fills the backlog, while the keys stay as large as they are."""
    server.pipeline(("SET", 1, "y" * 10_000) for _ in range(megabytes * 105))


def leave_free(server: Server, kilobytes: int) -> None:
    server.call("CONFIG", "SET", "maxmemory", int(server.info()["used_memory"]) + (kilobytes << 10))


def settings(server: Server) -> dict[str, str]:
    words = server.call("CONFIG", "GET", "*")
    return dict(zip(words[::2], words[1::2]))
