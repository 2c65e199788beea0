"""Three slotcast nodes with their default timeouts and no replica port."""

import certificates
from deployment import NODES, VICTIM, Deployment
from programs import binary


class OnSlotcast(Deployment):
    READY = ("option httpchk GET /ready",)
    ALIVE = (*READY, "http-check expect status 200,503")

    def form(self):
        if self.scenario.is_secure:
            certificates.make(self.folder)
        for node in NODES:
            self.start(node)
        self.wait_healthy()
        # The Sentinels keep the winner of the first election for as long as it serves.
        if (master := self.named_master(VICTIM)) != VICTIM:
            self.restart(master)
        self.start_balancer("metrics")

    def start(self, node):
        words = [binary("slotcast"), "--bind", "127.0.0.1", "--port", self.port("cluster", node), "--dir", self.folder / str(node)]
        words += ["--cluster-enabled", "yes", "--cluster-shards", self.scenario.shards, "--notify-keyspace-scope", "cluster"]
        words += ["--cluster-seeds", *(f"127.0.0.1:{self.port('cluster', seed)}" for seed in NODES)]
        names = ["standalone", "sentinel", "metrics"]
        if self.scenario.is_secure:
            names += ["tls-standalone", "tls-sentinel"]
            words += ["--tls-port", self.port("tls-cluster", node), "--tls-auth-clients", "no", *certificates.flags(self.folder)]
            words += ["--requirepass", self.password]
        for name in names:
            words += [f"--{name}-port", self.port(name, node)]
        self.launch(node, f"node-{node}", words)

    def hand_over(self, node):
        """A node does that by itself on SIGTERM."""

    def is_healthy(self):
        """Every node says so, sees each shard led by its preferred node, and names a master."""
        preferred = {self.port("cluster", node) for node in NODES[: self.scenario.shards]}
        for node in NODES:
            leaders = {slots[2][1] for slots in self.ask("cluster", node, "CLUSTER", "SLOTS")}
            if leaders != preferred or "good" not in self.ask("cluster", node, "CLUSTER", "HEALTH") or not self.named_master(node):
                return False
        return True
