"""A stream that is created during a move gets the source's `stream-idmp-*` settings, which no replicated command names."""

import pytest

from details import dump
from harness import Redis, Slotcast, caught_up, follow
from streams import FUTURE, send, state

SETTINGS = ["--stream-idmp-duration", 5000, "--stream-idmp-maxsize", 2]
KEYS = ["plain", "grouped", "produced", "configured", "recorded", "restored"]


def create_streams(source: Redis, old_payload: bytes) -> None:
    send(
        source,
        f"""XADD plain MAXLEN ~ 5 LIMIT 9 * a 1; XGROUP CREATE grouped g 0 MKSTREAM;
        XADD produced IDMP p 1 * a 1; XADD produced IDMP p 2 * a 1; XADD produced IDMP p 3 * a 1; XADD produced IDMP p 3 * a 1;
        XADD configured * a 1; XCFGSET configured IDMP-MAXSIZE 100; XADD configured * a 1;
        XADD recorded {FUTURE} a 1; XIDMPRECORD recorded p 1 {FUTURE}""",
    )
    source.call("RESTORE", "restored", 0, old_payload, "REPLACE")


def payload_without_settings(node: Slotcast) -> bytes:
    node.call("XADD", "s", 1, "a", 1)
    payload = dump(node, "DUMP", "s")
    node.call("DEL", "s")
    return payload


def test_followed_streams_get_them() -> None:
    source = Redis("redis8")
    target = Slotcast("--stream-idmp-maxsize", 9)
    payload = payload_without_settings(target)
    send(source, f"XADD earlier {FUTURE} a 1; CONFIG SET stream-idmp-duration 5000 stream-idmp-maxsize 2")
    tool = follow(source, target)
    tool.wait_for("following")
    create_streams(source, payload)
    send(source, "XGROUP CREATE earlier g 0 MKSTREAM; XADD earlier * a 1; XADD earlier IDMP p 1 * a 1")
    caught_up(source, target, tool)
    follow(source, target, "--verify").ends(0)
    follow(source, target, "--finish", "--strict").ends(0)
    for key in [*KEYS, "earlier"]:
        assert state(target, key) == state(source, key), key


def test_replayed_streams_get_them() -> None:
    source = Redis("redis8", "--appendonly", "yes", "--appendfsync", "always", *SETTINGS)
    create_streams(source, payload_without_settings(Slotcast()))
    target = Slotcast("--load", source.folder / "appendonlydir", *SETTINGS)
    for key in KEYS:
        assert state(target, key) == state(source, key), key


def test_a_stream_without_settings_may_take_the_targets() -> None:
    source = Slotcast()
    target = Redis("redis8", *SETTINGS)
    for server in (source, target):
        server.call("XADD", "s", FUTURE, "a", 1)
    follow(source, target, "--verify").ends(0)
    for server in (source, target):
        send(server, "XADD s IDMP p 1 * a 1")
    follow(source, target, "--verify").ends(1, "IDMP settings differ")


@pytest.mark.long
def test_hidden_settings_are_warned_of() -> None:
    source = Redis("redis8", "--rename-command", "CONFIG", "HIDDEN")
    follow(source, Slotcast(), "--check").ends(0, "does not tell its settings for new streams")
