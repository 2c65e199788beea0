"""The checks try the source's function libraries, and each of their remedies leads to a finished move."""

import os

from harness import Redis, Side, Slotcast, SlotcastCluster, follow, wait
from resp import fields

LIBRARY = "#!lua name=limits\nserver.register_function('bump', function(keys) return server.call('incr', keys[1]) end)"
# Its description of 2 MiB is more than slotcast keeps.
WORDY = """#!lua name=NAME
local text = 'x' for _ = 1, 21 do text = text .. text end
redis.register_function{function_name='NAME', callback=function() end, description=text}"""


def moves(source: Redis, target: Side) -> None:
    tool = follow(source, target)
    tool.wait_for("following:")
    count = source.call("FCALL", "bump", 1, "n")
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    follow(source, target, "--finish").ends(0)
    tool.ends(0)
    assert target.call("FCALL", "bump", 1, "n") == count + 1


def test_libraries_that_the_target_cannot_load_are_refused_beforehand() -> None:
    source = Redis("valkey")
    target = Slotcast()
    for name in ("limits", "unused"):
        source.call("FUNCTION", "LOAD", WORDY.replace("NAME", name))
    for flags in (["--check"], ["--check", "--by-scan"], []):
        follow(source, target, *flags).ends(1, "library limits", "library unused", "FUNCTION LOAD REPLACE", "nothing was written")
    source.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    source.call("FUNCTION", "DELETE", "unused")

    target.call("FUNCTION", "LOAD", LIBRARY.replace("limits", "trial"))
    follow(source, target, "--check").ends(1, "Function bump already exists", "remove one with FUNCTION DELETE")
    follow(source, target, "--check", "--by-scan").ends(0)
    target.call("FUNCTION", "DELETE", "trial")

    source.call("ACL", "SETUSER", "default", "-function|dump")
    follow(source, target, "--check").ends(0, "are not checked", "+function|dump")
    source.call("ACL", "SETUSER", "default", "+function|dump")
    assert "librar" not in follow(source, target, "--check").ends(0)
    assert target.call("FUNCTION", "LIST") == []
    moves(source, target)


def test_a_target_of_version_6_is_upgraded_first() -> None:
    def wait_for_version(version: str) -> None:
        wait("all agree", lambda: all(fields(node.call("CLUSTER", "INFO"))["cluster_version"] == version for node in target.nodes))

    source = Redis("valkey")
    source.call("FUNCTION", "LOAD", LIBRARY)
    os.environ["SLOTCAST_VERSION"] = "6"
    target = SlotcastCluster(shards=1)
    del os.environ["SLOTCAST_VERSION"]
    wait_for_version("6")
    follow(source, target, "--check").ends(1, "library limits", "scripts that use Valkey's `server`", "upgrade all nodes of the target")
    for node in target.nodes:
        node.env["SLOTCAST_VERSION"] = "7"
        node.restart()
    wait_for_version("7")
    target.wait_serving()
    moves(source, target)
