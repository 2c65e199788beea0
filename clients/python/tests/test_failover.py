"""Nodes that die or freeze, and slots that move. Each fault meets both kinds of cache, at the failing node and at another."""

import pytest
from balancer import Balancer
from redis.crc import key_slot
from slotcast_near_cache import NearCache

from clusters import SlotcastCluster
from fixtures import Blocking, Case, eventually, shared_cluster, urls


class Failover(Case):
    is_patient = False

    def fill(self, cluster):
        self.values = {f"{self.key}:{number}": number for number in range(30)}
        self.writer = self.client(cluster.standalone_port(3))
        self.writer.mset(self.values)
        # A cache that subscribed at a node which has yet to apply this write would hear of it after its fetch, and drop the entries.
        for node in (1, 2, 3):
            self.client(cluster.standalone_port(node)).mget(list(self.values))
        self.caches = []
        for self.kind in (NearCache, Blocking):
            balancer = self.entered(Balancer(*map(cluster.standalone_port, (1, 2, 3))))
            self.caches += [self.cache(addresses) for addresses in (urls(cluster), urls(cluster)[::-1], balancer.url)]
        self.wait_all_near(self.values)

    def wait_all_near(self, values):
        def has_all(cache):
            return cache.get_many(values) == list(values.values()) and all(map(cache.peek, values))

        eventually("every cache has these values", lambda: all(map(has_all, self.caches)))

    def check_kept(self, keys):
        eventually("the unchanged keys hit without a fetch", lambda: all(cache.peek(key) for cache in self.caches for key in keys))

    def check_changes_arrive(self):
        self.values = {key: value + 1 for key, value in self.values.items()}
        self.writer.mset(self.values)
        self.wait_all_near(self.values)

    def fail_first_node(self, harm, heal):
        cluster = shared_cluster()
        cluster.wait_all_home()
        self.fill(cluster)
        unread = {f"{key}:unread": value for key, value in self.values.items()}
        self.writer.mset(unread)
        harm(1)
        self.addCleanup(cluster.wait_all_home)
        self.addCleanup(heal, 1)
        for read in self.threads.map(lambda cache: {key: cache.get(key) for key in unread}, self.caches):
            self.assertEqual(read, unread)
        self.other = self.writer
        for cache in self.caches:
            self.wait_heard(cache, self.key)
        self.check_kept(self.values)
        self.check_changes_arrive()

    def test_a_killed_leader_fails_no_read_and_drops_no_entry(self):
        self.fail_first_node(shared_cluster().kill, shared_cluster().restart)

    def test_a_frozen_leader_fails_no_read_and_drops_no_entry(self):
        self.fail_first_node(shared_cluster().pause, shared_cluster().resume)

    def test_moving_slots_drops_only_their_entries(self):
        cluster = shared_cluster()
        cluster.wait_all_home()
        self.fill(cluster)
        slot = min(key_slot(key.encode()) for key in self.values)
        moved = [key for key in self.values if key_slot(key.encode()) == slot]
        cluster.move_slots(1, 2, slot, slot)
        eventually("the slot is dropped", lambda: not any(cache.peek(moved[0]) for cache in self.caches))
        self.check_kept(self.values.keys() - moved)
        self.wait_all_near(self.values)
        self.check_changes_arrive()

    def test_nodes_without_a_replica_serve_hits_and_changes(self):
        cluster = self.entered(SlotcastCluster("--cluster-copies 1", plain=True, own_session=True))
        eventually("each shard has one replica", lambda: [len(row[2:]) for row in cluster.ask(1, "CLUSTER", "SLOTS")] == [1] * 3)
        self.fill(cluster)
        self.check_changes_arrive()

    @pytest.mark.long
    def test_shards_merge_and_divide(self):
        cluster = self.entered(SlotcastCluster(plain=True, own_session=True))
        self.fill(cluster)
        for count, *force in ((1,), (3, "FORCE")):
            cluster.ask(cluster.only_leader() or 1, "CLUSTER", "ARRANGE", "SHARDS", count, *force)
            eventually(f"{count} shards", lambda count=count: len(cluster.ask(1, "CLUSTER", "SHARDS")) == count)
            cluster.wait_serving()
            self.check_changes_arrive()
            self.check_changes_arrive()
