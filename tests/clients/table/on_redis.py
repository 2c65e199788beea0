"""Redis 8 in slotcast's topology. Each node has a member of every shard of a Redis Cluster, and for the other two ports a Sentinel
and one of the three servers that the Sentinels watch."""

from functools import partial

from clusters import SLOTS
from deployment import NODES, PATIENCE_S, VICTIM, Deployment
from programs import binary
from resp import fields
from waiting import wait_until

# With the defaults, 15 s in a cluster and 30 s under Sentinel, Redis would lose every comparison by its timeouts alone.
FAILURE_MS = 1500
# The ports of each shard's members. Shard n begins with its master on node n.
SHARDS = ("cluster", "second-shard", "third-shard")
SERVER = "appendonly yes\nsave ''\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n"


class OnRedis(Deployment):
    # A former master returns as a master, but without replicas.
    READY = ("option tcp-check", r"tcp-check send INFO\ replication\r\n", "tcp-check expect rstring role:master[[:space:]]+connected_slaves:[12]")
    ALIVE = ("option redis-check",)

    @property
    def shards(self):
        return SHARDS[: self.scenario.shards]

    def settings(self, node):
        master = f"127.0.0.1 {self.port('standalone', VICTIM)}"
        sentinel = [f"monitor mymaster {master} 2", f"down-after-milliseconds mymaster {FAILURE_MS}", "failover-timeout mymaster 5000"]
        return {
            **dict.fromkeys(self.shards, f"{SERVER}cluster-enabled yes\ncluster-node-timeout {FAILURE_MS}\ncluster-allow-replica-migration no\n"),
            "standalone": SERVER + ("" if node == VICTIM else f"replicaof {master}\n"),
            "sentinel": "".join(f"sentinel {line}\n" for line in sentinel),
        }

    def start(self, node):
        for name, settings in self.settings(node).items():
            file = self.folder / f"{name}-{node}/redis.conf"
            # Redis keeps its role in this file.
            if not file.exists():
                file.parent.mkdir()
                file.write_text(f"bind 127.0.0.1\nport {self.port(name, node)}\ndir {file.parent}\n{settings}")
            self.launch(node, f"{name}-{node}", [binary("redis8"), file, *(["--sentinel"] if name == "sentinel" else [])])

    def insist(self, name, node, *words):
        """Redis refuses these commands until it has started, or heard enough of the other servers."""
        wait_until(f"{name} {node} accepts {words}", partial(self.ask, name, node, *words), PATIENCE_S)

    def form(self):
        for node in reversed(NODES):
            self.start(node)
        count = len(self.shards)
        for master, shard in enumerate(self.shards, 1):
            self.insist(shard, master, "CLUSTER", "ADDSLOTSRANGE", SLOTS * (master - 1) // count, SLOTS * master // count - 1)
            for node in NODES:
                self.insist(shard, node, "CLUSTER", "MEET", "127.0.0.1", self.port("cluster", VICTIM))
            for node in set(NODES) - {master}:
                self.insist(shard, node, "CLUSTER", "REPLICATE", self.ask(shard, master, "CLUSTER", "MYID"))
        self.wait_healthy()
        self.start_balancer("standalone")

    def is_replicated(self, name):
        roles = [self.ask(name, node, "ROLE") for node in NODES]
        return sorted(role[3] if role[0] == "slave" else role[0] for role in roles) == ["connected", "connected", "master"]

    def is_master(self, name, node):
        return self.ask(name, node, "ROLE")[0] == "master"

    def hand_over(self, node):
        """As a careful operator does before stopping a master."""
        successor = node % len(NODES) + 1
        for shard in self.shards:
            if self.is_master(shard, node):
                self.ask(shard, successor, "CLUSTER", "FAILOVER")
                wait_until(f"{shard} has failed over", partial(self.is_master, shard, successor), PATIENCE_S)
        if self.is_master("standalone", node):
            wait_until("the Sentinels name another master", partial(self.fail_over, node, successor), PATIENCE_S)

    def fail_over(self, node, sentinel):
        """Whether no Sentinel names the node any more. A Sentinel may abort a failover that it has accepted, and does not begin a
        forced one again by itself. It refuses the command while one is under way."""
        if self.named_master(sentinel) == node:
            self.ask("sentinel", sentinel, "SENTINEL", "FAILOVER", "mymaster")
        return node not in map(self.named_master, NODES)

    def is_healthy(self):
        for node in NODES:
            watched = fields(self.ask("sentinel", node, "INFO", "sentinel"))["master0"]
            if "status=ok" not in watched or "slaves=2,sentinels=3" not in watched:
                return False
            for shard in self.shards:
                members = self.ask(shard, node, "CLUSTER", "NODES")
                state = fields(self.ask(shard, node, "CLUSTER", "INFO"))["cluster_state"]
                if state != "ok" or "fail" in members or members.count("slave") != 2 * len(self.shards):
                    return False
        return all(map(self.is_replicated, (*self.shards, "standalone")))
