"""Server processes of any version, and a binary-safe client that follows redirects."""

import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts/lib"))

from clusters import SLOTS, free_base_port
from resp import encode, fields

PATIENCE_S = 60
REDIRECTS = 5
REPLICA_PORT_OFFSET = 2000  # free_base_port sees to it that these are free too
STANDALONE_PORT_OFFSET = 3000


def free_addresses(host, count):
    base = free_base_port(count)
    return [(host, base + number) for number in range(count)]


class Failure(Exception):
    """A server did not do what was expected; the text says what it did."""


class Connection:
    """RESP2. Bytes are Latin-1 strings, so that JSON holds any of them; an error reply is {"error": text}."""

    def __init__(self, address):
        self.socket = socket.create_connection(address, timeout=PATIENCE_S)
        self.reader = self.socket.makefile("rb")

    def close(self):
        self.reader.close()
        self.socket.close()

    def call(self, *words):
        self.socket.sendall(encode(*(str(word).encode("latin-1") for word in words)))
        return self.read()

    def read(self):
        line = self.reader.readline().decode("latin-1")
        if not line.endswith("\r\n"):
            raise ConnectionError("the node closed the connection")
        kind, rest = line[0], line[1:-2]
        if kind in "$*" and rest == "-1":
            return None
        if kind == "$":
            return self.reader.read(int(rest) + 2)[:-2].decode("latin-1")
        if kind == "*":
            return [self.read() for _ in range(int(rest))]
        return int(rest) if kind == ":" else {"error": rest} if kind == "-" else rest


def error_of(reply):
    return reply.get("error", "") if isinstance(reply, dict) else ""


class Nodes:
    """A cluster, or one single node, in a temporary `folder`: node N, counted from 1, has N/ as its `dir` and logs to N.log."""

    def __init__(self, binary, addresses, flags=(), is_cluster=True, has_replica_ports=False, has_standalone_ports=False):
        self.binary, self.addresses, self.is_cluster = binary, addresses, is_cluster
        seeds = [f"{host}:{port}" for host, port in addresses]
        self.flags = [*map(str, flags), *(["--cluster-enabled", "yes", "--cluster-seeds", *seeds] if is_cluster else [])]
        self.replica_ports = {(host, port): port + REPLICA_PORT_OFFSET for host, port in addresses if has_replica_ports}
        self.standalone_ports = {(host, port): port + STANDALONE_PORT_OFFSET for host, port in addresses if has_standalone_ports}
        self.processes, self.connections = [], {}

    def __enter__(self):
        self.folder = Path(tempfile.mkdtemp(prefix="slotcast-compatibility-"))
        return self

    def __exit__(self, *_):
        self.disconnect()
        for process in self.processes:
            process.kill()
            process.wait()
        shutil.rmtree(self.folder)

    def start(self):
        for number, (host, port) in enumerate(self.addresses, 1):
            own = ["--bind", host, "--port", str(port), "--dir", self.folder / str(number)]
            own += ["--replica-port", str(self.replica_ports[host, port])] if self.replica_ports else []
            own += ["--standalone-port", str(self.standalone_ports[host, port])] if self.standalone_ports else []
            with (self.folder / f"{number}.log").open("wb") as log:
                self.processes.append(subprocess.Popen([self.binary, *own, *self.flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        self.wait("every node serves all slots", lambda: all(map(self.serves, self.addresses)))

    def serves(self, address):
        if not self.is_cluster:
            return self.ask(address, "PING") == "PONG"
        if fields(self.ask(address, "CLUSTER", "INFO")).get("cluster_state") != "ok":
            return False
        # Until a node that has moved is heard from, the others name its former address.
        ranges = self.ask(address, "CLUSTER", "SLOTS")
        return sum(last - first + 1 for first, last, leader, *_ in ranges if tuple(leader[:2]) in self.addresses) == SLOTS

    def stop(self):
        """Gracefully: only a log that ends so is trusted in the same way after any reboot and on any machine."""
        self.disconnect()
        for process in self.processes:
            process.terminate()
        codes = [process.wait(PATIENCE_S) for process in self.processes]
        self.processes = []
        if any(codes):
            raise Failure(f"exit codes after SIGTERM: {codes}")

    def disconnect(self):
        while self.connections:
            self.connections.popitem()[1].close()

    def wait(self, what, condition):
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            for number, process in enumerate(self.processes, 1):
                if process.poll() is not None:
                    raise Failure(f"node {number} ended with exit code {process.returncode}: {self.complaint(number)}")
            try:
                if condition():
                    return
            except ConnectionRefusedError:
                pass  # It does not listen yet.
            time.sleep(0.05)
        raise Failure(f"waited {PATIENCE_S} s until {what}; {[self.complaint(n + 1) for n in range(len(self.addresses))]}")

    def log(self, number):
        return (self.folder / f"{number}.log").read_text(errors="replace").splitlines()

    def complaint(self, number):
        """The line of a node's log that most likely explains a failure: the first error or warning, or else the last line."""
        lines = self.log(number)
        return next((line for level in (" ERROR ", " WARN ") for line in lines if level in line), "".join(lines[-1:]))

    def ask(self, address, *words, setup=()):
        """The reply of one node, on a connection that has begun with the request `setup` (AUTH, SELECT, READONLY).

        In a cluster, one that begins with SELECT goes to the node's standalone port."""
        if "SELECT" in setup and self.is_cluster:
            address = (address[0], self.standalone_ports[address])
        name = (address, tuple(setup))
        if name not in self.connections:
            self.connections[name] = Connection(address)
            if setup and (reply := self.connections[name].call(*setup)) != "OK":
                raise Failure(f"{' '.join(setup)}: {reply}")
        return self.connections[name].call(*words)

    def route(self, words, setup=(), address=None):
        """Sends a request as a cluster client does. Returns the node that answered, and its reply."""
        address = address or self.addresses[0]
        for _ in range(REDIRECTS):
            reply = self.ask(address, *words, setup=setup)
            if not error_of(reply).startswith("MOVED "):
                return address, reply
            host, _, port = error_of(reply).split()[2].rpartition(":")
            address = (host, int(port))
            if address not in self.addresses:
                break
        raise Failure(f"{words[0]} ends at a redirect: {error_of(reply)}")

    def version(self):
        """The format version of a cluster. Version 1 does not report it."""
        return min(int(fields(self.ask(address, "CLUSTER", "INFO")).get("cluster_version", 1)) for address in self.addresses)

    def slot_map(self, address):
        """[first slot, last slot, id of the leader's node] for each range, as one node sees it."""
        return sorted([first, last, leader[2]] for first, last, leader, *_ in self.ask(address, "CLUSTER", "SLOTS"))
