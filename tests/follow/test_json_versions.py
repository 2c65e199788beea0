"""The JSON writes whose effect differs between the format versions 6 and 7, in each kind of log."""

import os
import shutil
from pathlib import Path

import pytest

from harness import Server, Side, Slotcast, SlotcastCluster, follow, wait
from resp import encode
from test_modules import mock_source

# Release 0.6.0 wrote it with `appendonly yes` for `write(node, "old")`, and was then killed.
JOURNAL = Path(__file__).parent / "fixtures/json-journal-6.tar.xz"
PATCH = '{"a":null}'


def write(side: Side, age: str) -> None:
    """Merges the patch into a new key in each way. Only an empty side takes the import."""
    if age == "old":
        side.call("IMPORT", "BEGIN", 0, age)
        side.call("IMPORT", "APPLY", 0, age, "source", "", 1, "following", 0, 0, 0, encode("JSON.MERGE", "old:imported", "$", PATCH))
        side.call("IMPORT", "END", 0, age)
    side.call("JSON.MERGE", f"{age}:plain", "$", PATCH)
    side.call("EVAL", "return redis.call('JSON.MERGE', KEYS[1], '$', ARGV[1])", 1, f"{age}:script", PATCH)


def assert_written(node: Server, expected: dict[str, str]) -> None:
    def read() -> dict[str, str]:
        own_replica = [["READONLY"]] if node.info()["cluster_enabled"] == "1" else []
        return {key: node.pipeline([*own_replica, ["JSON.GET", key]])[-1] for key in expected}

    wait(f"port {node.port} has {expected}", lambda: read() == expected)


def documents(age: str, text: str) -> dict[str, str]:
    return {f"{age}:plain": text, f"{age}:script": text}


OLD_AND_NEW = {"old:imported": "{}"} | documents("old", "{}") | documents("new", PATCH)


def cluster_of_version_6() -> SlotcastCluster:
    os.environ["SLOTCAST_VERSION"] = "6"
    cluster = SlotcastCluster(shards=1)
    del os.environ["SLOTCAST_VERSION"]
    return cluster


def upgrade(cluster: SlotcastCluster, node: Server) -> None:
    del node.env["SLOTCAST_VERSION"]
    node.restart()
    cluster.wait_serving()


def wait_upgraded(cluster: SlotcastCluster) -> None:
    wait("the version is raised", lambda: all("cluster_version:6" not in node.call("CLUSTER", "INFO") for node in cluster.nodes))


def test_a_journal_of_version_6_replays_as_it_did() -> None:
    node = Slotcast(journal=True)
    node.kill()
    shutil.unpack_archive(JOURNAL, node.folder / "old")
    node.words += ["--dir", "old"]
    node.launch()
    write(node, "new")
    node.restart()
    assert_written(node, OLD_AND_NEW)


def test_all_replicas_change_their_results_with_the_last_upgrade() -> None:
    cluster = cluster_of_version_6()
    write(cluster, "old")
    for node in cluster.nodes[:2]:
        upgrade(cluster, node)
    write(cluster, "mixed")
    for node in cluster.nodes:
        assert_written(node, documents("mixed", "{}"))
    upgrade(cluster, cluster.nodes[2])
    wait_upgraded(cluster)
    write(cluster, "new")
    cluster.nodes[0].restart()
    for node in cluster.nodes:
        assert_written(node, OLD_AND_NEW | documents("mixed", "{}"))


@pytest.mark.long
def test_a_target_of_version_6_is_upgraded_before_it_replays_merges() -> None:
    target = cluster_of_version_6()
    follow(mock_source([], {}), target, "--check").ends(0, "warning: a target of version 6")
    facts = "cmdstat_json.merge:calls=1 rdb_changes_since_last_save:0 connected_slaves:1"
    source = mock_source([("JSON.MERGE", "merged", "$", PATCH)], {}, facts=facts)
    follow(source, target, "--check").ends(1, "has run JSON.MERGE; upgrade all nodes of the target")
    for node in target.nodes:
        upgrade(target, node)
    wait_upgraded(target)
    follow(source, target).wait_for("following")
    follow(source, target, "--finish").ends(0)
    assert target.call("JSON.GET", "merged") == PATCH
