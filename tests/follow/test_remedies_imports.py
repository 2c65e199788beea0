"""The remedies for an import that is in another state than a command needs, also those in the server's errors."""

import pytest

from harness import Redis, Side, Slotcast, follow
from moves import following
from remedies import cluster_of_one, filled, move, restart_with, taken
from resp import ReplyError, encode
from test_cutover import import_and_kill

BY_SCAN = ["--by-scan"]


def error_of(side: Side, *words: object) -> str:
    try:
        raise AssertionError(side.call(*words))
    except ReplyError as error:
        return str(error)


@pytest.mark.long
def test_an_import_from_another_source_is_resumed_or_given_up() -> None:
    first, second = filled(Redis()), Redis()
    second.call("SET", "own", 1)
    for kind, flags in [(Slotcast, []), (Slotcast, BY_SCAN), (Redis, BY_SCAN)]:
        target = kind()
        following(first, target, *flags).kill()
        named = taken(r"another source, (\S+); name that one", follow(second, target, *flags).ends(1))
        move(first, target, *flags, urls=(named, target.url))

        target = kind()
        following(first, target, *flags).kill()
        follow(second, target, *flags).ends(1, "give its import up with --abort")
        said = follow(second, target, *flags, "--abort").ends(0)
        if kind is Redis:
            target.call("DEL", taken(r'"(\S+)", which keeps another import out until you delete it', said))
            following(second, target, *flags, taken(r"With (--\w+)", follow(second, target, *flags).ends(1))).kill()
        move(second, target, *flags)


@pytest.mark.long
def test_verify_names_the_source_that_is_followed() -> None:
    source, target = filled(Redis()), Slotcast()
    tool = following(source, target)
    follow(Redis(), target, "--verify").ends(1, "name the same one")
    follow(source, target, "--verify").ends(0)
    tool.kill()
    move(source, target)


@pytest.mark.long
def test_an_import_keeps_its_mode_or_is_given_up() -> None:
    source = filled(Redis())
    for begun, tried, remedy, then in [
        (BY_SCAN, [], "add --by-scan", BY_SCAN),
        ([], BY_SCAN, "leave it out", []),
        ([], BY_SCAN, "--abort first", BY_SCAN),
    ]:
        target = Slotcast()
        following(source, target, *begun).kill()
        follow(source, target, *tried).ends(1, remedy)
        if "--abort" in remedy:
            follow(source, target, *tried, "--abort").ends(0)
        move(source, target, *then)


@pytest.mark.long
def test_an_import_that_is_broken_or_anothers_is_given_up() -> None:
    source = filled(Redis())
    for request, remedy in [("NOSUCH", "is broken"), ("DEL", "another kind or version of the tool")]:
        target = Slotcast()
        name = import_and_kill(source, target)
        status = target.call("IMPORT", "STATUS", 0)
        stream, position, *_ = status[status.index("sources") + 1][0]
        batch = ["IMPORT", "APPLY", 0, name, stream, position, "foreign", "following", 0, 0, 0, encode(request, "key")]
        if request == "DEL":
            target.call(*batch)
        else:
            error_of(target, *batch)
        follow(source, target).ends(1, remedy, "Give it up with --abort")
        follow(source, target, "--abort").ends(0)
        move(source, target)


@pytest.mark.long
def test_a_step_that_reached_some_shards_is_repeated() -> None:
    source, target = filled(Redis()), cluster_of_one("--cluster-shards", 3)
    name = import_and_kill(source, target)
    target.call("IMPORT", "ABORT", 0, name)
    follow(source, target, taken(r"run (\S+) again", follow(source, target).ends(1))).ends(0)
    target.call("IMPORT", "BEGIN", 0, f"a{name}")
    follow(source, target, "--finish").ends(1, "`slotcast follow SOURCE URL` resumes it")
    move(source, target)
    target.call(taken(r"only (\w+) at each of its masters", follow(source, target, "--abort").ends(1)))
    move(source, target)


@pytest.mark.long
def test_the_server_takes_what_it_refused_once_the_import_is_closed() -> None:
    source, target = filled(Redis()), cluster_of_one("--cluster-shards", 1)
    import_and_kill(source, target)
    assert "resume or abort it" in error_of(target, "IMPORT", "BEGIN", 0, "another")
    follow(source, target, taken(r"slotcast follow --finish or (\S+)", error_of(target, "DEL", "own"))).ends(0)
    assert target.call("DEL", "own") == 0


@pytest.mark.long
def test_a_cluster_of_version_7_is_divided_once_the_import_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SLOTCAST_VERSION", "7")
    source, target = filled(Redis()), cluster_of_one("--cluster-shards", 1)
    monkeypatch.delenv("SLOTCAST_VERSION")
    import_and_kill(source, target)
    assert "finish it first" in error_of(target, "CLUSTER", "ARRANGE", "SHARDS", 2)
    move(source, target)
    assert target.call("SET", "own", 1) == target.call("CLUSTER", "ARRANGE", "SHARDS", 2) == "OK"


@pytest.mark.long
def test_a_target_that_restarts_without_its_keys_is_filled_again() -> None:
    source = filled(Redis())
    for aborts in (False, True):
        target = Slotcast()
        import_and_kill(source, target)
        target.call("CONFIG", "SET", "save", "3600 1")
        restart_with(target)
        target.wait_for("run slotcast follow again, or with --abort")
        if aborts:
            follow(source, target, "--abort").ends(0)
        move(source, target)


@pytest.mark.long
def test_a_scanned_source_that_restarts_is_followed_again() -> None:
    source, target = filled(Redis()), Slotcast()
    following(source, target, *BY_SCAN).kill()
    source.call("SAVE")
    source.restart()
    move(source, target, taken(r"run `slotcast follow SOURCE URL (\S+)` first", follow(source, target, *BY_SCAN, "--finish").ends(1)))


@pytest.mark.long
def test_the_keys_of_a_scanned_source_that_lost_them_are_kept_or_dropped() -> None:
    source, keeping, dropping = filled(Redis()), Slotcast(), Slotcast()
    tools = [following(source, target, *BY_SCAN) for target in (keeping, dropping)]
    source.restart()
    follow(source, keeping, *BY_SCAN, *taken(r"keeps them with (.*?)\.", tools[0].ends(1)).split()).ends(0)
    follow(source, dropping, *BY_SCAN, taken(r"To begin again, (\S+) first", tools[1].ends(1))).ends(0)
    follow(filled(source), keeping, "--verify").ends(0)
    move(source, dropping, *BY_SCAN)
