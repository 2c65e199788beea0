"""The remedies for a target whose slots are not at rest, or that cannot judge writes."""

import pytest

from disguises import answer
from harness import Redis, Slotcast, SlotcastCluster, follow, new_port, slotcast, wait
from moves import cut_over, following
from remedies import cluster_of_one, filled, move, taken
from test_cutover import import_and_kill
from test_cutover_advice import Interposer
from test_remedies_imports import error_of


@pytest.mark.long
def test_the_import_begins_when_slots_have_arrived() -> None:
    source = filled(Redis())
    port = new_port()
    target = cluster_of_one("--cluster-shards", 2, "--standalone-port", port)

    def add_a_shard() -> None:
        if len(target.call("IMPORT", "SHARDS")) == 2:
            target.call("CLUSTER", "ARRANGE", "SHARDS", 3)
            wait("slots have moved", lambda: len(target.call("IMPORT", "SHARDS")) == 3)

    follow(source, Interposer(port, b"BEGIN", add_a_shard).url).ends(1, "its slots are moving; try again when they have arrived")
    wait("they have arrived", lambda: target.call("CLUSTER", "ARRANGE") == [])
    move(source, target)


@pytest.mark.long
def test_the_tool_itself_tries_again_where_the_server_says_so() -> None:
    """These states last only moments, so a proxy gives the errors."""
    source = filled(Redis())
    for verb, error in [(b"BEGIN", "Slots of this shard are moving"), (b"SHARDS", "Not all slots have a shard yet")]:
        target = Slotcast()
        refusals = [answer(f"{{err='TRYAGAIN {error}'}}")] * 3
        gate = Interposer(target.port, verb, lambda left=refusals: left and left.pop())
        move(source, target, urls=(source.url, gate.url))
        assert not refusals


@pytest.mark.long
def test_status_is_asked_when_slots_lack_a_shard() -> None:
    """A real node answers TRYAGAIN instead of such a list."""
    source = filled(Redis())
    target = Slotcast()
    gate = Interposer(target.port, b"SHARDS", lambda: answer("{{0, 100}}"))
    command = taken(r"not all slots have a shard; see `slotcast (\w+)", follow(source, gate.url).ends(1))
    slotcast(command, target.url).ends(0, "health: good")
    move(source, target)


@pytest.mark.long
def test_slots_move_once_the_import_is_aborted_or_finished() -> None:
    source = filled(Redis())
    target = SlotcastCluster()

    def migration(slot: int) -> list[object]:
        wait("each node leads a shard", lambda: len(target.masters()) == 3)
        other = next(node for node in target.nodes if node is not target.masters()[0])
        return ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", other.call("CLUSTER", "MYID")]

    for slot, ending in [(100, "--abort"), (200, "--finish")]:
        import_and_kill(source, target)
        request = migration(slot)
        assert "finish or abort it first" in error_of(target.masters()[0], *request)
        follow(source, target, ending).ends(0)
        request = migration(slot)
        target.masters()[0].call(*request)
        wait("the slot has moved", lambda s=slot: [s, s] in [entry[:2] for entry in target.call("CLUSTER", "SLOTS")])
    follow(source, target, "--verify").ends(0, " 0 different, 0 not compared")


@pytest.mark.long
def test_strict_is_left_out_for_a_redis() -> None:
    source = filled(Slotcast())
    target = Redis()
    follow(source, target, "--by-scan", "--strict").ends(1, "leave it out for this target")
    move(source, target, "--by-scan")


@pytest.mark.long
def test_a_target_that_hides_its_version_gets_the_right() -> None:
    source = filled(Redis())
    target = Slotcast()
    target.call("ACL", "SETUSER", "default", "-info")
    said = follow(source, target, "--strict").ends(1)
    target.call("ACL", "SETUSER", "default", taken(r"hides its version; .* give its user (\+\w+)", said))
    following(source, target, "--strict")
    cut_over(source, target, "--strict")
