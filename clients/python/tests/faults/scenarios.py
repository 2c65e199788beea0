"""The faults. Each takes a running trial, and has ended the fault when it returns."""

import time

from history import BOUND
from redis.crc import key_slot
from trial import NODES, PATIENCE

from resp import fields
from waiting import wait_until
from workload import RACED

MOVED_SLOTS = 2000
# Time for an invalidation to reach the caches.
HEAD_START = 0.1
# A leader confirms its log until its lease ends, which is sooner than this many seconds.
MAX_LEASE = 0.5
FILLER_BYTES = 100_000
ROOM_BYTES = 8 << 20
MIN_EVICTIONS = 200


def overtaken_replies(trial):
    """A key changes while the replies to its fetches are under way, and never again."""
    for key in RACED:
        value = time.monotonic_ns()
        wait_until("the last replies have passed", lambda: not trial.network.held_replies(), PATIENCE)
        trial.network.held_text = str(value).encode()
        trial.ask("SET", key, value)
        wait_until("both caches fetch the key", lambda: trial.network.held_replies() >= len(trial.applications), PATIENCE)
        trial.history.acknowledge(key, trial.ask("INCR", key), time.monotonic())
        time.sleep(HEAD_START)
        trial.network.held_text = None


def moving_slots(trial):
    trial.cluster.wait_all_home()
    [owner] = [leader[1] for first, _, leader, *_ in trial.cluster.ask(1, "CLUSTER", "SLOTS") if first == 0]
    [source] = [node for node in NODES if trial.cluster.port(node) == owner]
    target = trial.random.choice([node for node in NODES if node != source])
    trial.cluster.move_slots(source, target, 0, MOVED_SLOTS - 1)
    trial.kept = [key for key in trial.kept if key_slot(key.encode()) >= MOVED_SLOTS]
    trial.outlast_bound()


def killed_leader(trial):
    node = trial.followed_leader()
    trial.cluster.kill(node)
    trial.outlast_bound()
    trial.cluster.restart(node)


def frozen_leader(trial):
    node = trial.followed_leader()
    trial.cluster.pause(node)
    trial.outlast_bound()
    trial.cluster.resume(node)


def silent_node(trial):
    relay = trial.network.relays[trial.followed_leader()]
    relay.freeze()
    trial.outlast_bound()
    relay.mend()


def cut_from_all_nodes(trial):
    with trial.network.cut(NODES):
        trial.outlast_bound()


def slow_streams(trial):
    """Heartbeats keep arriving, ever later."""
    trial.network.slow_since = time.monotonic()
    for _ in range(3):
        trial.outlast_bound()
    trial.network.slow_since = None


def rolling_restart(trial):
    for node in NODES:
        trial.cluster.restart(node)
        trial.cluster.wait_all_home()


def frozen_majority(trial):
    """The followed node cannot tell this from a partition behind which writes go on, so the hits must end."""
    others = set(NODES) - {trial.followed_leader()}
    for node in others:
        trial.cluster.pause(node)
    time.sleep(BOUND + MAX_LEASE)
    for application in trial.applications:
        for key in filter(application.cache.peek, trial.kept):
            application.checker.tally.find("unconfirmed", key)
    for node in others:
        trial.cluster.resume(node)


def all_nodes_killed(trial):
    """The shards begin new lineages, which costs all entries."""
    for node in NODES:
        trial.cluster.kill(node)
    time.sleep(BOUND)
    for server in trial.cluster.servers:
        server.spawn()
    for node in NODES:
        trial.cluster.wait_writable(node)
    trial.kept = []


def full_cluster(trial):
    """The cluster evicts keys that have a TTL: the loaded ones, and fillers."""

    def evictions():
        return sum(int(fields(trial.cluster.ask(node, "INFO", "stats"))["evicted_keys"]) for node in NODES)

    def has_evicted():
        for _ in range(5):
            trial.ask("SET", f"filler:{time.monotonic_ns()}", bytes(FILLER_BYTES), "EX", PATIENCE)
        return evictions() >= wanted

    wanted = evictions() + MIN_EVICTIONS
    used = int(fields(trial.ask("INFO", "memory"))["used_memory"])
    trial.ask("CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", used + ROOM_BYTES)
    wait_until("the cluster evicts", has_evicted, PATIENCE)
    trial.ask("CONFIG", "SET", "maxmemory", 0)


ROUND = [overtaken_replies, moving_slots, killed_leader, frozen_leader, silent_node, cut_from_all_nodes]
LONG_ROUND = [*ROUND, slow_streams, rolling_restart, frozen_majority, all_nodes_killed, full_cluster]
# No node can answer during these, so reads may fail.
OUTAGES = {cut_from_all_nodes, frozen_majority, all_nodes_killed}
