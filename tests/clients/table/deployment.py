"""What slotcast and Redis have in common here: nodes, each a group of processes that fail together, and a load balancer."""

import os
import shutil
import signal

from clusters import route
from launcher import Process, Server
from loopback import new_port
from resp import Connection, ask
from waiting import wait_until

# The node that is killed or frozen. It leads the first shard, the Sentinels name it, and the load balancer prefers it.
VICTIM = 1
PATIENCE_S = 120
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
    """A subclass has `form`, `port`, `hand_over`, `is_healthy`, and HAProxy's checks `READY` and `ALIVE`."""

    def __init__(self, scenario, folder):
        self.scenario = scenario
        self.folder = folder
        self.password = "table-password" if scenario.is_secure else ""
        self.balancer_port = new_port()
        # Each node's processes, by name.
        self.processes = {node: {} for node in (*scenario.nodes, "balancer")}
        self.cluster = []

    def client_port(self, name, node):
        return self.port(f"tls-{name}" if self.scenario.is_secure else name, node)

    def client_ports(self, name):
        return [self.balancer_port] if name == "standalone" else [self.client_port(name, node) for node in self.scenario.nodes]

    def named_master(self, sentinel):
        address = ask(self.port("sentinel", sentinel), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        return address and {self.port("standalone", node): node for node in self.scenario.nodes}[int(address[1])]

    def launch(self, node, name, program, flags, **options):
        log = self.folder / f"{name}-{node}.log"
        self.processes[node][name] = Server(program, flags, password=self.password, log=log, own_session=True, **options)
        return self.processes[node][name]

    def start(self, node):
        for server in self.processes[node].values():
            server.spawn()

    def send(self, node, which):
        for server in self.processes[node].values():
            server.process.send_signal(which)

    def stop(self, node, which):
        self.send(node, which)
        for server in self.processes[node].values():
            server.process.wait(PATIENCE_S)

    def wait_healthy(self):
        wait_until(f"{self.scenario.server} is healthy", self.is_healthy, PATIENCE_S)

    def restart(self, node):
        self.hand_over(node)
        self.stop(node, signal.SIGTERM)
        self.start(node)
        self.wait_healthy()

    def start_balancer(self, checked):
        """`checked` names the port of the health checks."""
        ready = [f"server n{node} 127.0.0.1:{self.client_port('standalone', node)} check port {self.port(checked, node)}"
                 for node in self.scenario.nodes]
        servers = [f"{server} weight 0 on-marked-down shutdown-sessions" for server in ready]
        servers += [f"use-server n{node} if {{ srv_is_up(ready/n{node}) }}" for node in self.scenario.nodes]
        lists = {"ready": self.READY, "alive": self.ALIVE, "ready_servers": ready, "servers": servers}
        file = self.folder / "haproxy.cfg"
        file.write_text(BALANCER.format(port=self.balancer_port, **{name: "\n  ".join(lines) for name, lines in lists.items()}))
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin") or "haproxy"
        self.processes["balancer"]["haproxy"] = Process("haproxy", [program, "-db", "-f", file], log=file.with_suffix(".log"), own_session=True)
        wait_until("HAProxy listens", lambda: Connection(self.balancer_port).close() is None, PATIENCE_S)

    def read_back(self, name, reads):
        """The values of keys that were written at such a port, without any client under test. `reads` has each key's command."""
        if name == "cluster":
            return {key: route(self.cluster, *words, retried=()) or "" for key, words in reads.items()}
        with self.cluster[0].connect(port=self.port("standalone", self.named_master(VICTIM))) as master:
            return {key: master.call(*words) or "" for key, words in reads.items()}

    def close(self):
        for processes in self.processes.values():
            for process in processes.values():
                process.close()
