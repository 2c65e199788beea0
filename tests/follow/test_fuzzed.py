"""Damaged input of the kinds that the fuzzers try, cut down to what matters."""

import test_formats as rdb
import test_modules as modules
from harness import Slotcast, follow


def test_a_hash_whose_fields_expired_at_time_zero_is_left_out():
    expired = rdb.key(22, "hash", rdb.length(1) + rdb.strings(b"field", b"value") + bytes(8))
    modules.SNAPSHOT = [b"VALKEY080", expired]
    target = Slotcast()
    tool = follow(modules.mock_source([("SET", "later", 1)], {}), target)
    tool.wait_until("the later write has come", lambda: target.call("GET", "later"))
    assert target.call("KEYS", "*") == ["later"]


def test_a_stream_with_an_impossible_count_of_entries_can_be_used():
    # Two entries with the field `f`, as 1-0 and 2-0.
    entries = rdb.listpack(2, 0, 1, b"f", 0, 2, 1, 0, b"v", 4, 2, 2, 0, b"v", 4)
    length_and_ids = bytes([2, 2, 0, 1, 0, 0, 0])
    node = Slotcast()
    for added in (rdb.length(1), b"\x81" + b"\xff" * 8):
        stream = b"\x13\x01" + rdb.strings(bytes(16)) + entries + length_and_ids + added + rdb.length(0)
        node.call("RESTORE", "s", 0, stream + b"\x0a\x00" + rdb.NO_CHECKSUM, "REPLACE")
        node.call("XGROUP", "CREATE", "s", "g", 0)
        node.call("XADD", "s", 3, "f", "v")
        [[_, read]] = node.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
        assert [entry[0] for entry in read] == ["1-0", "2-0", "3-0"]
