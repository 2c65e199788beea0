"""Slotcast nodes with their default timeouts and no replica port."""

import certificates
from cells import PARTITIONS
from clusters import is_healthy, leaders_at, seed_flags
from deployment import PATIENCE_S, VICTIM, Deployment
from links import bus_proxies
from loopback import BUS_OFFSET, HOST, new_port
from programs import binary
from waiting import wait_until

# With `split`, the victim and this node do not reach each other. They hold no shard together, so no election mends anything.
OPPOSITE = 4


class OnSlotcast(Deployment):
    READY = ("option httpchk GET /ready",)
    ALIVE = (*READY, "http-check expect status 200,503")

    def __init__(self, scenario, folder):
        super().__init__(scenario, folder)
        self.proxies = {}
        self.may_have_replaced_a_node = False

    def form(self):
        ports = dict(zip(self.scenario.nodes, sorted(new_port() for _ in self.scenario.nodes)))
        seeds = seed_flags(ports.values())
        if self.scenario.event in PARTITIONS:
            self.proxies = bus_proxies({node: port + BUS_OFFSET for node, port in ports.items()})
            seeds = seed_flags(f"{port}@{self.proxies[node].port}" for node, port in ports.items())
        flags = [*seeds, "--cluster-shards", self.scenario.shards, "--notify-keyspace-scope", "cluster"]
        further = ["standalone", "sentinel", "metrics"]
        if self.scenario.is_secure:
            further += ["tls", "tls-standalone", "tls-sentinel"]
            flags += ["--tls-auth-clients", "no", *certificates.flags(certificates.make(self.folder))]
        for node, port in ports.items():
            own = ["--cluster-announce-ip", HOST, "--cluster-announce-bus-port", self.proxies[node].port] if self.proxies else []
            self.cluster.append(self.launch(node, "node", binary("slotcast"), flags + own, port=port, further=further, wait=False))
        self.wait_healthy()
        # The Sentinels keep the winner of the first election for as long as it serves.
        if (master := self.named_master(VICTIM)) != VICTIM:
            self.restart(master)
        self.start_balancer("metrics")

    def port(self, name, node):
        server = self.cluster[node - 1]
        return server.port if name == "cluster" else server.ports[name.removesuffix("-cluster")]

    def partition(self):
        """`oneway`: the victim reaches all nodes, and none reaches it. Returns when a node has noticed."""
        pairs = [(VICTIM, OPPOSITE), (OPPOSITE, VICTIM)]
        if self.scenario.event == "oneway":
            pairs = [(node, VICTIM) for node in self.scenario.nodes if node != VICTIM]
        for node, target in pairs:
            self.proxies[target].blocked += (bytes.fromhex(self.cluster[node - 1].call("CLUSTER", "MYID")),)
        wait_until("the partition is noticed", lambda: "fail" in self.cluster[OPPOSITE - 1].call("CLUSTER", "NODES"), PATIENCE_S)

    def heal(self):
        self.may_have_replaced_a_node = True
        for proxy in self.proxies.values():
            proxy.blocked = ()

    def close(self):
        super().close()
        for proxy in self.proxies.values():
            proxy.close()

    def hand_over(self, node):
        """A node does that by itself on SIGTERM."""

    def is_healthy(self):
        """Every node says so, sees each shard led by its preferred node, and names a master."""
        preferred = [server.port for server in self.cluster[: self.scenario.shards]]
        if self.may_have_replaced_a_node:  # After `cluster-replace-after`, other nodes are the preferred ones.
            preferred = leaders_at(self.cluster[0])
        are_healthy = all(leaders_at(server) == preferred and is_healthy(server) for server in self.cluster)
        return are_healthy and all(map(self.named_master, self.scenario.nodes))
