"""Clusters of the servers that `launcher` starts: slotcast of any release, or (to check the tests themselves) a real Redis Cluster."""

import functools
import itertools
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import certificates
from launcher import Server, located
from loopback import HOST, OFFSETS, free_base_port
from resp import ReplyError, ask, fields
from waiting import PATIENCE_S, wait_until

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
MASTERS = 3
SLOTS = 16384
# Over disks that take half a second for a write, a cluster forms in half a minute.
START_S = 120
STOP_S = 30


def current_build():
    return os.environ.get("SLOTCAST_BINARY") or quick_build()


@functools.cache
def quick_build():
    """With the targets of scripts/cluster, so that each reuses the other's build."""
    subprocess.run(["cargo", "build", "--profile", "quick", "--workspace", "--bin", "slotcast", "--test", "threads"], cwd=ROOT, check=True)
    return TARGET / "quick/slotcast"


def seed_flags(ports, host=HOST):
    """What makes a slotcast a node of the cluster at these ports."""
    return ["--cluster-enabled", "yes", "--cluster-seeds", *(f"{host}:{port}" for port in ports)]


def is_up(server):
    return fields(server.call("CLUSTER", "INFO"))["cluster_state"] == "ok"


def is_healthy(server: Server) -> bool:
    return server.call("CLUSTER", "HEALTH")[0] == "good"


def leaders_at(server: Server) -> list[int]:
    """The ports of the nodes that lead slots in this server's view, by their first slot."""
    return list(dict.fromkeys(master[1] for _, _, master, *_ in sorted(server.call("CLUSTER", "SLOTS"))))


def join_redis(servers, masters, ranges=None, hosts=None):
    """Makes a Redis Cluster of empty servers. The first are its masters, with these `ranges` of slots or else equal ones; the others
    become their replicas in turn. `hosts` says by port where the servers reach each other, if that is through a proxy."""
    ranges = ranges or [(SLOTS * at // masters, SLOTS * (at + 1) // masters - 1) for at in range(masters)]
    # A replica that shares the highest epoch with its master takes over without raising it, and nobody follows.
    for epoch, server in enumerate(servers, 1):
        server.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
    for master, slots in zip(servers, ranges):
        master.call("CLUSTER", "ADDSLOTSRANGE", *slots)
    # Gossip would take up to ten seconds.
    for one, other in itertools.combinations(servers, 2):
        one.call("CLUSTER", "MEET", hosts[other.port] if hosts else other.host, other.port)
    replicas = servers[masters:]
    for replica, master in zip(replicas, itertools.cycle(servers[:masters])):
        wait_until("a replica knows its master", lambda: replica.call("CLUSTER", "REPLICATE", master.call("CLUSTER", "MYID")))
    wait_until("the replicas are in sync", lambda: all(replica.is_in_sync() for replica in replicas))
    wait_until("all know the replicas", lambda: all(server.call("CLUSTER", "NODES").count("slave") == len(replicas) for server in servers))
    wait_until("the cluster is up", lambda: all(map(is_up, servers)))


def route(servers, *words, retried=("CLUSTERDOWN", "TRYAGAIN")):
    """Sends a command as a cluster client does: to the first server, and on to where MOVED points, if that is among the servers."""
    by_port = {server.port: server for server in servers}
    server = servers[0]
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return server.call(*words)
        except ReplyError as error:
            if not str(error).startswith(("MOVED", *retried)) or time.monotonic() > deadline:
                raise
            if str(error).startswith("MOVED") and (port := int(str(error).rpartition(":")[2])) in by_port:
                server = by_port[port]
            else:
                time.sleep(0.05)


class Cluster:
    """Nodes on ports in a row, whose numbers count from 1. It runs for the time of a `with` block."""

    def __init__(self, nodes):
        self.data = Path(tempfile.mkdtemp(prefix="slotcast-cluster-"))
        self.base = free_base_port(nodes)
        self.nodes = nodes
        self.servers = []

    def port(self, node):
        return self.base + node - 1

    def ask(self, node, *words):
        return ask(self.port(node), *words)

    def kill(self, node):
        self.servers[node - 1].kill()

    def terminate(self, node):
        self.servers[node - 1].terminate(STOP_S)

    def pause(self, node):
        self.servers[node - 1].pause()

    def resume(self, node):
        self.servers[node - 1].resume()

    def restart(self, node):
        """Stops it gracefully first, if it runs."""
        self.terminate(node)
        self.servers[node - 1].launch()

    def stop(self):
        for server in self.servers:
            server.close()
        shutil.rmtree(self.data, ignore_errors=True)

    def logs(self):
        return [server.log for server in self.servers]

    def owned_slots(self, view, port):
        """How many slots the node at `port` has as a master, in the eyes of node `view`."""
        for line in self.ask(view, "CLUSTER", "NODES").splitlines():
            part = line.split()
            if part[1].split("@")[0].endswith(f":{port}") and "master" in part[2] and "fail" not in part[2]:
                ends = [r.split("-") for r in part[8:] if not r.startswith("[")]
                return sum(int(e[-1]) - int(e[0]) + 1 for e in ends)
        return 0

    def serves_all(self, views):
        """Every node in `views` says the cluster is fine and every slot is led by somebody."""
        for view in views:
            if fields(self.ask(view, "CLUSTER", "INFO"))["cluster_state"] != "ok":
                return False
            ports = [self.port(n) for n in range(1, self.nodes + 1)]
            if sum(self.owned_slots(view, p) for p in ports) != SLOTS:
                return False
        return True

    def wait_serving(self, views=(1, 2, 3), timeout=30):
        wait_until(f"nodes {views} serve all slots", lambda: self.serves_all(views), timeout)

    def wait_moved_away(self, node, timeout=15):
        """Until the others serve everything and no slot is `node`'s."""
        others = [n for n in range(1, MASTERS + 1) if n != node]
        gone = lambda: self.serves_all(others) and not self.owned_slots(others[0], self.port(node))
        wait_until(f"the slots of node {node} have another master", gone, timeout)

    def wait_home(self, node, timeout=45):
        """Until `node` is a master with slots again and all three agree."""
        views = range(1, MASTERS + 1)
        home = lambda: self.serves_all(views) and all(self.owned_slots(v, self.port(node)) for v in views)
        wait_until(f"node {node} is a master again", home, timeout)

    def move_slots(self, source, target, first, last):
        """Has slots of one master go to another; until it has them."""
        has = self.owned_slots(target, self.port(target))
        name = self.ask(target, "CLUSTER", "MYID")
        self.ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", name)
        arrived = lambda: self.owned_slots(target, self.port(target)) == has + last - first + 1
        wait_until(f"slots {first} to {last} have moved from node {source} to node {target}", arrived, 120)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_):
        self.stop()


class SlotcastCluster(Cluster):
    """With `tls` the nodes have certificates, and speak TLS on further ports; with `replicas` clients find them as replicas on further
    ones; with `plain` they have standalone and Sentinel ports. In the flags, {node} is a node's number. `options` are Server's."""

    def __init__(self, flags="", tls=False, replicas=False, binary=None, plain=False, nodes=MASTERS, **options):
        super().__init__(nodes)
        self.flags = flags
        # Nodes that start from now on run this one; None: the current build.
        self.binary = binary
        self.options = options
        self.certificates = certificates.make(self.data / "certificates") if tls else None
        wanted = {"tls-port": tls, "replica-port": replicas, "standalone-port": plain, "sentinel-port": plain}
        self.offsets = {name: offset for name, offset in OFFSETS.items() if wanted[name]}

    def secure_port(self, node):
        return self.port(node) + OFFSETS["tls-port"]

    def standalone_port(self, node):
        return self.port(node) + OFFSETS["standalone-port"]

    def sentinel_port(self, node):
        return self.port(node) + OFFSETS["sentinel-port"]

    def only_leader(self, view=1):
        """With one shard: the node that leads it in the eyes of node `view`, or None."""
        return next((node for node in range(1, self.nodes + 1) if self.owned_slots(view, self.port(node)) == SLOTS), None)

    def start(self):
        nodes = range(1, self.nodes + 1)
        for node in nodes:
            flags = seed_flags(map(self.port, nodes))
            flags += [word for name, offset in self.offsets.items() for word in (f"--{name}", self.port(node) + offset)]
            flags += certificates.flags(self.certificates) if self.certificates else []
            flags += self.flags.replace("{node}", str(node)).split()
            self.servers.append(Server(self.binary or current_build(), flags, self.port(node), wait=False, **self.options))
        for server in self.servers:
            server.wait_ready()
        for node in nodes:
            self.wait_writable(node)
        if "sentinel-port" in self.offsets:
            # Nodes publish their ports a moment after they join.
            names_master = lambda node: ask(self.sentinel_port(node), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
            wait_until("the Sentinels name a master", lambda: all(map(names_master, nodes)))
        self.wait_serving(nodes)

    def wait_writable(self, node):
        """Until keys of different shards can be written where this node sends a client. Even a full cache takes DEL."""
        server = self.servers[node - 1]
        writes = lambda: all(route([server, *self.servers], "DEL", f"slotcast:up:{tag}") == 0 for tag in range(2 * self.nodes))
        server.wait_until(f"node {node} serves all slots", lambda: self.serves_all([node]) and writes(), START_S)

    def restart(self, node):
        server = self.servers[node - 1]
        server.words[len(self.options.get("prefix", ()))] = located(self.binary or current_build())
        self.terminate(node)
        server.spawn()
        self.wait_writable(node)

    def wait_all_home(self, shards: int = MASTERS) -> None:
        """Until each shard's preferred node leads it. Another may have won the first election, and would hand over under a test."""
        for node in range(1, shards + 1):
            self.wait_home(node)


class ScriptedCluster(SlotcastCluster):
    """For tests of scripts/cluster, which here starts and stops the nodes. So it has no `servers`."""

    def script(self, *words):
        options = ["--binary", self.binary or current_build(), "--data", self.data, "--base-port", self.base, f"--flags={self.flags}"]
        options += ["--tls", self.certificates] if self.certificates else []
        options += [f"--{name}={self.base + offset}" for name, offset in self.offsets.items() if name != "tls-port"]
        command = list(map(str, [ROOT / "scripts/cluster", *options, *words]))
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=900)
        if done.returncode != 0:
            raise RuntimeError(f"scripts/cluster {' '.join(map(str, words))} failed:\n{done.stdout}")
        return done.stdout

    def start(self):
        self.script("up")
        self.wait_serving()

    kill = functools.partialmethod(script, "kill")
    terminate = functools.partialmethod(script, "stop")
    pause = functools.partialmethod(script, "pause")
    resume = functools.partialmethod(script, "resume")
    restart = functools.partialmethod(script, "restart")

    def stop(self):
        try:
            self.script("down")
        finally:
            super().stop()

    def logs(self):
        return sorted(self.data.rglob("*.log"))


class SingleNode(Server):
    """One server without a cluster: "slotcast", or the system's "redis"."""

    def __init__(self, against):
        if against == "slotcast":
            super().__init__(current_build())
        else:
            super().__init__("redis-server", ["--save", ""])


class RedisCluster(Cluster):
    """Three masters with `replicas` each, Debian's redis-server (or another one like it): the behaviour clients were written for."""

    # The slots as `redis-cli --cluster create` divides them.
    RANGES = ((0, 5460), (5461, 10922), (10923, SLOTS - 1))

    def __init__(self, binary="redis-server", replicas=1):
        super().__init__((1 + replicas) * MASTERS)
        self.binary = binary

    def start(self):
        flags = ["--save", "", "--cluster-enabled", "yes", "--cluster-node-timeout", 1500, "--repl-diskless-sync-delay", 0]
        for node in range(1, self.nodes + 1):
            self.servers.append(Server(self.binary, flags, self.port(node)))
        join_redis(self.servers, MASTERS, self.RANGES)

    def wait_home(self, node, timeout=45):
        """Redis leaves a returned master a replica; hand the slots back as an operator would."""
        wait_until(f"node {node} is a replica in sync", self.servers[node - 1].is_in_sync, timeout)

        def is_home():
            if fields(self.ask(node, "INFO", "replication"))["role"] == "slave":
                self.ask(node, "CLUSTER", "FAILOVER")  # may time out on the nodes' side: asked again
                time.sleep(1)
            return self.owned_slots(node, self.port(node))
        wait_until(f"node {node} has its slots back", is_home, timeout)
        super().wait_home(node, timeout)
