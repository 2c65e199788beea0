"""Redis 8 in slotcast's topology. Each node has a member of every shard of a Redis Cluster, and for the other two ports a Sentinel
and one of the three servers that the Sentinels watch."""

from functools import partial

from clusters import is_up, join_redis
from deployment import PATIENCE_S, VICTIM, Deployment
from programs import binary
from resp import fields
from waiting import wait_until

NODES = (1, 2, 3)
# With the defaults, 15 s in a cluster and 30 s under Sentinel, Redis would lose every comparison by its timeouts alone.
FAILURE_MS = 1500
# The names of each shard's members. Shard n begins with its master on node n.
SHARDS = ("cluster", "second-shard", "third-shard")
SERVER = "appendonly yes\nsave ''\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n"


class OnRedis(Deployment):
    # A former master returns as a master, but without replicas.
    READY = ("option tcp-check", r"tcp-check send INFO\ replication\r\n", "tcp-check expect rstring role:master[[:space:]]+connected_slaves:[12]")
    ALIVE = ("option redis-check",)

    @property
    def shards(self):
        return SHARDS[: self.scenario.shards]

    def port(self, name, node):
        return self.processes[node][name].port

    def ask(self, name, node, *words):
        return self.processes[node][name].call(*words)

    def add(self, node, name, settings, *flags):
        # Redis keeps its role in this file.
        file = self.folder / f"{name}-{node}.conf"
        file.write_text(settings)
        return self.launch(node, name, binary("redis8"), [file, *flags])

    def form(self):
        master = f"127.0.0.1 {self.add(VICTIM, 'standalone', SERVER).port}"
        for node in set(NODES) - {VICTIM}:
            self.add(node, "standalone", f"{SERVER}replicaof {master}\n")
        member = f"{SERVER}cluster-enabled yes\ncluster-node-timeout {FAILURE_MS}\ncluster-allow-replica-migration no\n"
        for turn in range(len(NODES)):
            self.cluster += [self.add(NODES[(at + turn) % len(NODES)], shard, member) for at, shard in enumerate(self.shards)]
        join_redis(self.cluster, len(self.shards))
        sentinel = [f"monitor mymaster {master} 2", f"down-after-milliseconds mymaster {FAILURE_MS}", "failover-timeout mymaster 5000"]
        for node in NODES:
            self.add(node, "sentinel", "".join(f"sentinel {line}\n" for line in sentinel), "--sentinel")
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
        for server in self.cluster:
            members = server.call("CLUSTER", "NODES")
            if not is_up(server) or "fail" in members or members.count("slave") != 2 * len(self.shards):
                return False
        return all(map(self.is_replicated, (*self.shards, "standalone")))
