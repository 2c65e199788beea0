"""A JSON write is measured and validated as it will be applied."""

import json
import os

from harness import Slotcast, SlotcastCluster, wait
from resp import Connection
from test_dialects import answer

LIMIT = ["--maxmemory", "8mb", "--maxmemory-policy", "noeviction"]
# A hundred of these exceed the limit, and a thousand the size of a document.
LONG = json.dumps("x" * 200_000)


def strings(count: int) -> str:
    return json.dumps([""] * count)


def test_mset_is_measured_by_what_its_earlier_triples_leave() -> None:
    node = Slotcast(*LIMIT)
    node.call("JSON.SET", "k", "$", strings(1000))
    for key in ("k", "absent"):
        assert answer(node, "JSON.MSET", key, "$", strings(100), key, "$[*]", LONG).startswith("-OOM"), key
    node.call("JSON.SET", "k", "$", strings(100))
    assert node.call("JSON.MSET", "k", "$", strings(1), "k", "$[*]", LONG) == "OK"


def test_a_cluster_of_version_6_admits_by_its_own_rules() -> None:
    os.environ["SLOTCAST_VERSION"] = "6"
    cluster = SlotcastCluster(*LIMIT, shards=2)
    wait("it has documents", lambda: all("cluster_version:6" in node.call("CLUSTER", "INFO") for node in cluster.nodes))

    with Connection(cluster.standalone_ports[0]) as plain:
        assert answer(plain, "JSON.MSET", "a", "$", 1, "b", "$.c++", 1).startswith("-ERR invalid JSON path")
    assert cluster.call("EXISTS", "a") == 0

    cluster.call("JSON.SET", "k", "$", strings(1))
    assert answer(cluster, "JSON.MSET", "k", "$", strings(100), "k", "$[*]", LONG).startswith("-OOM")
    cluster.call("JSON.SET", "k", "$", strings(100))
    each_too_often_for_version_7 = f"$[{','.join('*' * 129)}]"
    assert str(answer(cluster, "JSON.STRAPPEND", "k", each_too_often_for_version_7, LONG)).startswith("-OOM")
