"""A client that writes to a cluster and later expects all that was acknowledged."""

from collections.abc import Callable

from commands import attempt, expect, wait_until
from machines import Machine

KEYS_A_ROUND = 30


class Client:
    def __init__(self, machine: Machine, password: str, cluster_port: int, standalone_port: int, flags: tuple[str, ...] = ()) -> None:
        self.entry = machine.entry(environment={"REDISCLI_AUTH": password})
        self.cluster_port, self.standalone_port = cluster_port, standalone_port
        self.flags = flags
        self.keys: list[str] = []

    def ask(self, node: Machine, port: int, *commands: str) -> list[str]:
        done = attempt(*self.entry, "redis-cli", *self.flags, "-c", "-h", node.address, "-p", str(port), input="\n".join(commands) + "\n")
        return [line for line in done.stdout.splitlines() if not line.startswith("-> Redirected")]

    def await_health(self, nodes: list[Machine]) -> None:
        """Until each of these knows exactly these, at rest."""

        def is_good(node: Machine) -> bool:
            expect(node.process.poll() is None, f"the node on {node.name} runs")
            lines = self.ask(node, self.cluster_port, "cluster health", "cluster info")
            is_whole = lines[:1] == ["good"] and f"cluster_known_nodes:{len(nodes)}" in lines
            return is_whole and not any(self.ask(node, self.cluster_port, "cluster arrange"))

        wait_until("the cluster is good", lambda: all(map(is_good, nodes)))

    def write(self, node: Machine) -> None:
        keys = [f"key:{len(self.keys) + n}" for n in range(KEYS_A_ROUND)]
        commands = [f"set {key} {key}" for key in keys]
        wait_until("writes are taken", lambda: self.ask(node, self.standalone_port, *commands) == ["OK"] * len(keys))
        self.keys += keys

    def verify(self, node: Machine) -> None:
        """Also as a cluster client, which must reach the addresses that it is sent to."""
        for port in (self.standalone_port, self.cluster_port):

            def has_all(port: int = port) -> bool:
                values = self.ask(node, port, *(f"get {key}" for key in self.keys))
                # An error is followed by an empty line; a missing key is one.
                expect(not values or "" not in values or any(" " in value for value in values), f"no key is lost: {values}")
                return values == self.keys

            wait_until(f"all keys are read at port {port}", has_all)

    def through_a_kill(self, nodes: list[Machine], restart: Callable[[Machine], Machine]) -> None:
        """Kills the first node, and puts what `restart` returns in its place."""
        self.await_health(nodes)
        self.write(nodes[0])
        nodes[0].kill()
        self.write(nodes[1])
        self.verify(nodes[2])
        nodes[0] = restart(nodes[0])
        self.await_health(nodes)
        self.verify(nodes[0])
