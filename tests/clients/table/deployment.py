"""What slotcast and Redis have in common here: three nodes, each a group of processes that fail together, and a load balancer."""

import os
import shutil
import signal
from contextlib import ExitStack

from launcher import Process
from loopback import free_base_port
from resp import Connection, ReplyError
from waiting import wait_until

NODES = (1, 2, 3)
# The node that is killed or frozen. It leads the first shard, the Sentinels name it, and the load balancer prefers it.
VICTIM = 1
PATIENCE_S = 120
MAX_REDIRECTS = 5
# New connections go to the first node that is ready, and by the weights of 0 to no other.
# Existing ones are cut only when their node stops answering.
BALANCER = """
global
  nbthread 1
  maxconn 400
defaults
  mode tcp
  timeout connect 1s
  timeout check 1s
  timeout client 1h
  timeout server 1h
  default-server inter 200ms rise 1 fall 1
backend ready
  {ready}
  {ready_servers}
listen standalone
  bind 127.0.0.1:{port}
  retries 0
  {alive}
  {servers}
"""


class Deployment:
    """A subclass has `form`, `start`, `hand_over`, `is_healthy`, and HAProxy's checks `READY` and `ALIVE`."""

    def __init__(self, scenario, folder):
        self.scenario = scenario
        self.folder = folder
        self.password = "table-password" if scenario.is_secure else ""
        self.bases = {}
        self.processes = {node: [] for node in (*NODES, "balancer")}

    def port(self, name, node):
        if name not in self.bases:
            # A claimed range of ten ports has a free bus port for each, and room for three names.
            taken = len(self.bases) % 3
            self.bases[name] = list(self.bases.values())[-1] + len(NODES) if taken else free_base_port(9, offsets=())
        return self.bases[name] + node - 1

    def client_port(self, name, node):
        return self.port(f"tls-{name}" if self.scenario.is_secure else name, node)

    def client_ports(self, name):
        return [self.port("balancer", 1)] if name == "standalone" else [self.client_port(name, node) for node in NODES]

    def connect(self, port):
        connection = Connection(port)
        if self.password:
            connection.call("AUTH", self.password)
        return connection

    def ask(self, name, node, *words):
        port = self.port(name, node)
        with Connection(port) if name == "sentinel" else self.connect(port) as connection:
            return connection.call(*words)

    def named_master(self, sentinel):
        address = self.ask("sentinel", sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        return address and int(address[1]) - self.port("standalone", 1) + 1

    def launch(self, node, name, words):
        self.processes[node].append(Process(name, words, log=self.folder / f"{name}.log", own_session=True))

    def send(self, node, which):
        for server in self.processes[node]:
            server.process.send_signal(which)

    def stop(self, node, which):
        self.send(node, which)
        for server in self.processes[node]:
            server.process.wait(PATIENCE_S)
            server.close()
        self.processes[node].clear()

    def wait_healthy(self):
        wait_until(f"{self.scenario.server} is healthy", self.is_healthy, PATIENCE_S)

    def restart(self, node):
        self.hand_over(node)
        self.stop(node, signal.SIGTERM)
        self.start(node)
        self.wait_healthy()

    def start_balancer(self, checked):
        """`checked` names the port of the health checks."""
        ready = [f"server n{node} 127.0.0.1:{self.client_port('standalone', node)} check port {self.port(checked, node)}" for node in NODES]
        servers = [f"{server} weight 0 on-marked-down shutdown-sessions" for server in ready]
        servers += [f"use-server n{node} if {{ srv_is_up(ready/n{node}) }}" for node in NODES]
        port = self.port("balancer", 1)
        lists = {"ready": self.READY, "alive": self.ALIVE, "ready_servers": ready, "servers": servers}
        file = self.folder / "haproxy.cfg"
        file.write_text(BALANCER.format(port=port, **{name: "\n  ".join(lines) for name, lines in lists.items()}))
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin") or "haproxy"
        self.launch("balancer", "haproxy", [program, "-db", "-f", file])
        wait_until("HAProxy listens", lambda: Connection(port).close() is None, PATIENCE_S)

    def read_back(self, name, reads):
        """The values of keys that were written at such a port, without any client under test. `reads` has each key's command."""
        port = self.port("cluster", VICTIM) if name == "cluster" else self.port("standalone", self.named_master(VICTIM))
        connections = {}
        values = {}
        with ExitStack() as stack:
            for key, words in reads.items():
                for _ in range(MAX_REDIRECTS):
                    if port not in connections:
                        connections[port] = stack.enter_context(self.connect(port))
                    try:
                        values[key] = connections[port].call(*words) or ""
                        break
                    except ReplyError as error:
                        if not str(error).startswith("MOVED"):
                            raise
                        port = int(str(error).rpartition(":")[2])
                else:
                    raise RuntimeError(f"no node serves {key}")
        return values

    def close(self):
        for node in self.processes:
            self.stop(node, signal.SIGKILL)
