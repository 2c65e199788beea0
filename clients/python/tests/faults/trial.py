"""Takes a NearCache and an AsyncNearCache through faults, one after the other."""

import random
import threading
import time
from contextlib import suppress

from history import BOUND, History, Tally
from network import Network

from proxy import spawn
from resp import ask
from waiting import wait_until
from workload import CHANGING, KINDS, LOADED, UNCHANGED, Application, Writer

NODES = (1, 2, 3)
PATIENCE = 60
# An entry that is not served again within so many seconds of the cluster's recovery has been dropped.
RESUME_PATIENCE = 15
WRITES_UNDER_FAULT = 10


class Trial:
    def __init__(self, cluster, seed, **options):
        ports = {node: cluster.standalone_port(node) for node in NODES}
        self.cluster = cluster
        self.random = random.Random(seed)
        self.history = History()
        self.network = Network(ports)
        self.writer = Writer(ports.values(), self.history)
        self.applications = [Application(kind, self.network.addresses, self.history, self.writer.source, options) for kind in KINDS]
        # The entries that must outlast the present fault. A fault takes out those that it may cost.
        self.kept = []
        self._has_room = "max_entries" not in options
        self.ask("MSET", *[word for key in CHANGING + UNCHANGED for word in (key, 0)])
        self.ask("DEL", *LOADED)

    def run(self, fault, reads):
        """Returns a tally for each kind of cache, of at least `reads` reads in all."""
        self.kept = UNCHANGED if self._has_room else []
        wait_until("the caches are filled", lambda: all(each.fill(self.kept or UNCHANGED[:10]) for each in self.applications), PATIENCE)
        tallies = {}
        for application in self.applications:
            application.fill(CHANGING)
            application.checker.tally = tallies[application.kind] = Tally()
        stop = threading.Event()
        writer = spawn(self.writer.run, stop)
        callers = [caller for application in self.applications for caller in application.start(stop)]
        try:
            fault(self)
            self.outlast_bound()
            self.cluster.wait_serving(timeout=PATIENCE)
            wait_until("enough reads", lambda: all(tally.reads >= reads / len(KINDS) for tally in tallies.values()), PATIENCE)
        finally:
            stop.set()
            writer.join()
            for caller in callers:
                caller.result(PATIENCE)
        self._check_kept()
        return tallies

    def outlast_bound(self):
        """Waits until some writes from now on are older than the bound."""
        wanted = self.writer.writes + WRITES_UNDER_FAULT
        wait_until("the cluster takes writes", lambda: self.writer.writes >= wanted, PATIENCE)
        time.sleep(BOUND)
        for application in self.applications:
            application.check_entries()

    def followed_leader(self):
        """Chooses a node that leads a shard, and makes both caches follow it."""
        self.cluster.wait_all_home()
        node = self.random.choice(NODES)
        with self.network.cut(set(NODES) - {node}):
            wait_until(f"the caches follow node {node}", lambda: self.network.followed_nodes() == [node] * len(KINDS), PATIENCE)
        return node

    def ask(self, *words):
        return ask(self.cluster.standalone_port(1), *words)

    def close(self):
        for application in self.applications:
            application.close()
        self.network.close()

    def _check_kept(self):
        missing = [(application, key) for application in self.applications for key in self.kept]

        def are_all_served():
            missing[:] = [(application, key) for application, key in missing if not application.cache.peek(key)]
            return not missing

        with suppress(TimeoutError):
            wait_until("the unchanged keys are hits", are_all_served, RESUME_PATIENCE)
        for application, key in missing:
            application.checker.tally.find("reloaded", key)
