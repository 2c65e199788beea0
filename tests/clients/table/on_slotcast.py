"""Three slotcast nodes with their default timeouts and no replica port."""

import certificates
from clusters import is_healthy, leaders_at, seed_flags
from deployment import NODES, VICTIM, Deployment
from loopback import new_port
from programs import binary


class OnSlotcast(Deployment):
    READY = ("option httpchk GET /ready",)
    ALIVE = (*READY, "http-check expect status 200,503")

    def form(self):
        ports = sorted(new_port() for _ in NODES)
        flags = [*seed_flags(ports), "--cluster-shards", self.scenario.shards, "--notify-keyspace-scope", "cluster"]
        further = ["standalone", "sentinel", "metrics"]
        if self.scenario.is_secure:
            further += ["tls", "tls-standalone", "tls-sentinel"]
            flags += ["--tls-auth-clients", "no", *certificates.flags(certificates.make(self.folder))]
        for node, port in zip(NODES, ports):
            self.cluster.append(self.launch(node, "node", binary("slotcast"), flags, port=port, further=further, wait=False))
        self.wait_healthy()
        # The Sentinels keep the winner of the first election for as long as it serves.
        if (master := self.named_master(VICTIM)) != VICTIM:
            self.restart(master)
        self.start_balancer("metrics")

    def port(self, name, node):
        server = self.cluster[node - 1]
        return server.port if name == "cluster" else server.ports[name.removesuffix("-cluster")]

    def hand_over(self, node):
        """A node does that by itself on SIGTERM."""

    def is_healthy(self):
        """Every node says so, sees each shard led by its preferred node, and names a master."""
        preferred = [server.port for server in self.cluster[: self.scenario.shards]]
        return all(leaders_at(server) == preferred and is_healthy(server) for server in self.cluster) and all(map(self.named_master, NODES))
