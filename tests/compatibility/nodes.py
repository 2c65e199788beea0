"""Server processes of any version, and a binary-safe client that follows redirects."""

import shutil
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts/lib"))

import resp
from clusters import SLOTS, seed_flags
from launcher import Server, terminate_all
from loopback import OFFSETS, free_base_port
from resp import fields
from waiting import PATIENCE_S, wait_until

REDIRECTS = 5


def free_addresses(host, count):
    base = free_base_port(count)
    return [(host, base + number) for number in range(count)]


class Failure(Exception):
    """A server did not do what was expected; the text says what it did."""


class Connection(resp.Connection):
    """RESP2. Bytes are Latin-1 strings, so that JSON holds any of them; an error reply is {"error": text}."""

    def call(self, *words):
        return super().call(*(str(word).encode("latin-1") for word in words))

    def build(self, kind, value):
        if kind not in "$+-" or value is None:
            return super().build(kind, value)
        text = value.decode("latin-1")
        return {"error": text} if kind == "-" else text


def error_of(reply):
    return reply.get("error", "") if isinstance(reply, dict) else ""


class Nodes:
    """A cluster, or one single node, in a temporary `folder`: node N, counted from 1, has N/ as its `dir`."""

    def __init__(self, binary, addresses, flags=(), is_cluster=True, has_replica_ports=False, has_standalone_ports=False):
        self.binary, self.addresses, self.is_cluster = binary, addresses, is_cluster
        seeds = seed_flags([port for _, port in addresses], addresses[0][0])
        self.flags = [*map(str, flags), *(seeds if is_cluster else [])]
        self.replica_ports = {(host, port): port + OFFSETS["replica-port"] for host, port in addresses if has_replica_ports}
        self.standalone_ports = {(host, port): port + OFFSETS["standalone-port"] for host, port in addresses if has_standalone_ports}
        self.servers = []
        self.connections = {}

    def __enter__(self):
        self.folder = Path(tempfile.mkdtemp(prefix="slotcast-compatibility-"))
        return self

    def __exit__(self, *_):
        self.close()
        shutil.rmtree(self.folder)

    def start(self):
        for number, (host, port) in enumerate(self.addresses, 1):
            own = ["--dir", self.folder / str(number)]
            own += ["--replica-port", str(self.replica_ports[host, port])] if self.replica_ports else []
            own += ["--standalone-port", str(self.standalone_ports[host, port])] if self.standalone_ports else []
            self.servers.append(Server(self.binary, [*own, *self.flags], port, host=host, own_session=True, wait=False))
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
        codes = terminate_all(self.servers)
        self.close()
        if any(codes):
            raise Failure(f"exit codes after SIGTERM: {codes}")

    def close(self):
        self.disconnect()
        while self.servers:
            self.servers.pop().close()

    def disconnect(self):
        while self.connections:
            self.connections.popitem()[1].close()

    def wait(self, what, condition):
        def holds():
            for number, server in enumerate(self.servers, 1):
                if not server.is_running():
                    raise Failure(f"node {number} ended with exit code {server.process.returncode}: {self.complaint(number)}")
            return condition()

        try:
            wait_until(what, holds, tolerated=(ConnectionRefusedError,))
        except TimeoutError as error:
            raise Failure(f"{error}; {[self.complaint(n + 1) for n in range(len(self.servers))]}") from None

    def log(self, number):
        return self.servers[number - 1].output().splitlines()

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
            self.connections[name] = Connection(address[1], address[0], PATIENCE_S)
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
