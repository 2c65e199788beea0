"""What nodes do and show while an import is open. These tests send IMPORT themselves."""

import base64
import contextlib
import http.client
import json
import tempfile
import time
from collections.abc import Sequence

from harness import HOST, PATIENCE_S, Server, Slotcast, SlotcastCluster, new_port, slotcast, wait
from resp import ReplyError, encode

Target = Slotcast | SlotcastCluster


def is_certain(target: Target, *words: object) -> bool:
    try:
        target.call(*words)
    except ReplyError as error:
        if not str(error).startswith("UNCERTAIN"):
            raise
        return False
    return True


def to_shard(target: Target, slot: int, verb: str, *words: object) -> None:
    """A busy machine may cause an election. All that is sent here can be repeated."""
    assert any(is_certain(target, "IMPORT", verb, slot, "test", *words) for _ in range(10))


def to_all_shards(target: Target, verb: str, *words: object) -> None:
    for first, *_ in target.call("IMPORT", "SHARDS"):
        to_shard(target, first, verb, *words)


def apply(target: Target, *requests: Sequence[object], shown: Sequence[object] = ("following", 0, 0, 0), source: str = "s") -> None:
    """The position stays empty. Requests need a target with one shard."""
    to_all_shards(target, "APPLY", source, "", "", *shown, *(encode(*words) for words in requests))


def refusal(target: Target, *requests: Sequence[object]) -> str:
    try:
        apply(target, *requests)
    except ReplyError as error:
        return str(error)
    return ""


def page(port: int, path: str, login: str = "default:any") -> str:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=PATIENCE_S)) as connection:
        connection.request("GET", path, headers={"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"})
        return connection.getresponse().read().decode()


def joined(cluster: SlotcastCluster, *flags: object) -> Server:
    node = Server("slotcast", ["--cluster-enabled", "yes", "--cluster-seeds", *(f"{HOST}:{seed.port}" for seed in cluster.nodes), *flags])
    cluster.nodes = [*cluster.nodes, node]
    return node


def health(side: Server | Target) -> str:
    return " ".join(side.call("CLUSTER", "HEALTH"))


def keeps_all_keys_until_the_end(target: Target, limited: Server) -> None:
    def counted(name: str) -> int:
        return int(limited.info("stats")[name])

    to_all_shards(target, "BEGIN")
    expired = [("SET", name, "v", "PXAT", 5000) for name in ("renewed", "lapsed")]
    apply(target, *expired, ("HSET", "h", "f", "v", "g", "w"), ("HPEXPIREAT", "h", 5000, "FIELDS", 1, "f"))
    apply(target, *(("SET", n, "x" * 10_000, "PXAT", 2**42) for n in range(300)))
    limited.call("CONFIG", "SET", "maxmemory", "2mb")
    for policy in ("noeviction", "volatile-ttl", "allkeys-random", "allkeys-lru"):
        for node in target.nodes if isinstance(target, SlotcastCluster) else [target]:
            node.call("CONFIG", "SET", "maxmemory-policy", policy)
        wait(f"a batch is refused under {policy}", lambda: refusal(target, ("SET", "more", 1)).startswith("OOM"))
    time.sleep(0.3)  # Three rounds of upkeep, in which nothing is to happen.
    assert (counted("expired_keys"), counted("evicted_keys")) == (0, 0)

    limited.call("CONFIG", "SET", "maxmemory", "1gb")
    wait("it has room again", lambda: not refusal(target, ("PERSIST", "renewed"), ("HPERSIST", "h", "FIELDS", 1, "f")))
    assert (target.call("GET", "renewed"), target.call("HGET", "h", "f")) == ("v", "v")
    to_all_shards(target, "END")
    wait("the other key expires", lambda: counted("expired_keys") == 1)
    limited.call("CONFIG", "SET", "maxmemory", "2mb")
    wait("keys are evicted", lambda: int(limited.info("memory")["used_memory"]) <= 2 << 20)


def test_a_single_node_neither_expires_nor_evicts() -> None:
    node = Slotcast()
    keeps_all_keys_until_the_end(node, node)


def test_a_full_follower_stops_the_import() -> None:
    cluster = SlotcastCluster(shards=1)
    wait("the cluster is settled", lambda: health(cluster).startswith("good"))
    keeps_all_keys_until_the_end(cluster, next(node for node in cluster.nodes if node not in cluster.masters()))


def test_slots_wait_while_backups_and_restarts_go_on() -> None:
    cluster = SlotcastCluster(shards=2)
    to_all_shards(cluster, "BEGIN")
    to_shard(cluster, cluster.call("CLUSTER", "KEYSLOT", "a"), "APPLY", "s", "", "", "copying", 1, 2, 0, encode("SET", "a", 1))
    shards = cluster.call("IMPORT", "SHARDS")

    def is_refused() -> bool:
        try:
            cluster.masters()[0].call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 0, "NODE", cluster.masters()[-1].call("CLUSTER", "MYID"))
        except ReplyError as error:
            return "during an import" in str(error)
        raise AssertionError("a slot may move")

    def is_good() -> bool:
        apply(cluster)
        return health(cluster).startswith("good")

    wait("a move by hand is refused", is_refused)
    added = joined(cluster)
    cluster.call("CLUSTER", "ARRANGE", "SHARDS", 3)
    wait("the plan says what waits", lambda: "slots wait until the import has ended" in added.call("CLUSTER", "ARRANGE"))
    wait("the cluster is good", is_good)
    leader = cluster.masters()[0]
    leader.terminate()
    leader.ends(0)
    leader.restart()
    wait("the cluster is good again", is_good)
    slotcast("backup", cluster.url, tempfile.mkdtemp()).ends(0, "1 key", "an import is under way")
    assert cluster.call("IMPORT", "SHARDS") == shards
    assert all(node.call("CLUSTER", "GETSLOTMIGRATIONS") == [] for node in cluster.nodes)

    to_all_shards(cluster, "END")
    wait("there is a third shard", lambda: len(cluster.call("IMPORT", "SHARDS")) == 3 and cluster.call("CLUSTER", "ARRANGE") == [])
    assert cluster.call("GET", "a") == "1"


def test_a_single_node_shows_each_state() -> None:
    port = new_port()
    node = Slotcast("--metrics-port", port)
    assert node.info("import") == {"import_state": "none"}
    to_all_shards(node, "BEGIN")
    wait("an import without a batch has stalled", lambda: node.info("import")["import_state"] == "stalled")
    slotcast("status", node.url).ends(1, "degraded", "Run slotcast follow again")
    assert 'slotcast_outage{of="writes"} 1.0' in page(port, "/metrics")

    apply(node, shown=("copying", 1, 4, 0))
    apply(node, shown=("copying", 750, 1000, 0), source="other")
    assert node.info("import")["import_copied_percent"] == "50"
    assert {'slotcast_import_state{state="copying"} 1.0', "slotcast_import_copied_ratio 0.5"} <= set(page(port, "/metrics").splitlines())
    slotcast("status", node.url).ends(0, "good", "50 %")
    assert "scanned" not in slotcast("backup", node.url, tempfile.mkdtemp()).ends(0, "an import is under way")

    def shows_the_greater_lag() -> bool:
        apply(node, shown=("following", 0, 0, 250))
        apply(node, source="other")
        return node.info("import")["import_lag_ms"] == "250" and "slotcast_import_lag_seconds 0.25" in page(port, "/metrics")

    wait("it shows the greater lag", shows_the_greater_lag)
    assert refusal(node, ("SET", "secret", "text"), ("INCR", "secret")).startswith("IMPORTBROKEN")
    slotcast("status", node.url).ends(1, "broken", "--abort")
    assert page(port, "/ready") == "ready\n"
    node.call("ACL", "SETUSER", "scraper", "on", ">p", "+info")
    assert "secret" in json.loads(page(port, "/console/state.json"))["import"]["error"]
    withheld = page(port, "/console/state.json", "scraper:p")
    assert json.loads(withheld)["import"]["phase"] == "broken"
    assert "secret" not in withheld + page(port, "/metrics") + node.call("INFO")
    to_all_shards(node, "ABORT")
    assert "import" not in slotcast("status", node.url).ends(0)


def test_a_node_without_a_replica_shows_the_clusters_import() -> None:
    cluster, port = SlotcastCluster(shards=1), new_port()
    node = joined(cluster, "--metrics-port", port)
    wait("it has joined", lambda: health(node).startswith("good"))
    to_all_shards(cluster, "BEGIN")
    apply(cluster, shown=("copying", 3, 10, 0))
    assert node.info("import") == {"import_state": "unknown"}
    wait("the console has it", lambda: (json.loads(page(port, "/console/state.json"))["import"] or {}).get("copied") == 30)
    wait("the importer is missed", lambda: health(node).startswith("degraded An import has received nothing"))
    wait("that is an outage", lambda: 'slotcast_outage{of="writes"} 1.0' in page(port, "/metrics"))
    wait("the node is ready all the same", lambda: page(port, "/ready") == "ready\n")
    wait("it is back", lambda: not refusal(cluster) and health(node).startswith("good An import is following"))
