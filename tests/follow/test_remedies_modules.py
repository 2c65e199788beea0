"""The remedies for JSON documents and Bloom filters. Every server with modules is a stand-in; see `disguises`."""

import pytest

from disguises import REDIS_MODULES, answer, redis_with_modules
from harness import Redis, Side, Slotcast, follow, slotcast
from moves import following
from remedies import new_folder, taken
from test_json_versions import PATCH, cluster_of_version_6
from test_meanings import DIFFERING
from test_modules import mock_source


def finish_scan(source: Side | str, target: Side | str) -> None:
    follow(source, target, "--by-scan", "--finish").ends(0)
    follow(source, target, "--verify").ends(0, " 0 different, 0 not compared")


@pytest.mark.long
def test_the_way_back_gets_a_target_with_the_modules() -> None:
    for write, read, remedy in [
        (("JSON.SET", "typed", "$", PATCH), ("JSON.GET", "typed"), "needs a JSON module there"),
        (("BF.ADD", "typed", "a"), ("BF.MEXISTS", "typed", "a", "b"), "Redis's Bloom module"),
    ]:
        source = Slotcast()
        source.call(*write)
        slotcast("backup", source.url, backup := new_folder(), "--no-users").ends(0)
        slotcast("restore", backup, Redis().url).ends(1, remedy)
        follow(source, Redis(), "--by-scan").ends(1, remedy)
        restored = redis_with_modules(Slotcast(), *REDIS_MODULES)
        slotcast("restore", backup, restored.url).ends(0)
        scanned = redis_with_modules(Slotcast(), *REDIS_MODULES)
        following(source, scanned.url, "--by-scan")
        finish_scan(source, scanned.url)
        assert restored.server.call(*read) == scanned.server.call(*read) == source.call(*read)


@pytest.mark.long
def test_a_target_of_version_6_gets_merged_documents_by_scan() -> None:
    source = redis_with_modules(Slotcast(), *REDIS_MODULES)
    target = cluster_of_version_6()
    follow(source.url, target, "--check").ends(0, "if your programs edit documents", "or add --by-scan")
    source.server.call("JSON.MERGE", "before", "$", PATCH)
    following(source.url, target, taken(r"has run JSON.MERGE; .* or add (\S+)", follow(source.url, target).ends(1)))
    source.server.call("JSON.MERGE", "during", "$", PATCH)
    finish_scan(source.url, target)
    assert target.call("JSON.GET", "before") == target.call("JSON.GET", "during") == PATCH
    assert "cluster_version:6" in target.call("CLUSTER", "INFO")


@pytest.mark.long
def test_documents_of_another_module_are_scanned() -> None:
    module = "name=json,ver=999999"
    target = Slotcast()
    replicating = mock_source(DIFFERING, {}, json_module=module)
    follow(replicating, target).ends(1, "--by-scan copies documents instead", "JSON.DEL rows: in Valkey", "--abort")
    follow(replicating, target, "--abort").ends(0)
    source = redis_with_modules(Slotcast(), f"module:{module}")
    assert "another effect" not in following(source.url, target, "--by-scan").output()
    source.server.pipeline(DIFFERING)
    finish_scan(source.url, target)
    assert target.call("JSON.GET", "rows") == source.server.call("JSON.GET", "rows")


@pytest.mark.long
def test_filters_with_other_settings_are_scanned_and_then_reserved() -> None:
    source = redis_with_modules(Slotcast(), *REDIS_MODULES)
    target = Slotcast()
    source.instead[b"CONFIG GET bf-error-rate"] = answer("{'bf-error-rate', '0.001'}")
    source.instead[b"CONFIG GET bf-initial-size"] = answer("{}")
    said = follow(source.url, target, "--check").ends(0, "give BF.RESERVE all the numbers")
    numbers = [taken(r"has bf-error-rate (\S+),", said), 500, "EXPANSION", 4]
    following(source.url, target, taken(r"if it has others, add (\S+)", said))
    source.server.call("BF.RESERVE", "during", *numbers)
    finish_scan(source.url, target)
    target.call("BF.RESERVE", "after", *numbers)
    assert target.call("BF.DEBUG", "after") == target.call("BF.DEBUG", "during") == source.server.call("BF.DEBUG", "during")
