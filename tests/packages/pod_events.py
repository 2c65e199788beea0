"""The chart's pods through what Kubernetes and an operator do to them."""

import json
import re
import subprocess
import time

from chart import StatefulSet, objects
from commands import ROOT, attempt, expect, expect_refusal, wait_until
from containers import MEMORY, Container
from machines import Machine, Network
from workload import Client

DNS_CACHE_S = 30


def install(network: Network, *flags: str) -> tuple[StatefulSet, Client, list[Container]]:
    stateful = StatefulSet(network, *flags)
    client = Client(Machine(network), stateful.secrets["password"], stateful.port("cluster"), stateful.port("standalone"))
    nodes = stateful.bring_up(*range(stateful.spec["replicas"]))
    client.await_health(nodes)
    client.write(nodes[0])
    return stateful, client, nodes


def stale_name(network: Network) -> None:
    stateful, client, nodes = install(network, "--set", "zones.enabled=true")
    expect("availability_zone:zone-1" in client.ask(nodes[1], client.cluster_port, "info server"), "a node has its pod's zone")
    nodes[2].terminate()
    client.verify(nodes[0])
    nodes[2] = stateful.start(2)
    end = time.monotonic() + DNS_CACHE_S
    while time.monotonic() < end:
        values = client.ask(nodes[0], client.cluster_port, *(f"get {key}" for key in client.keys))
        expect(values == client.keys, f"every read is served while a name is stale: {values}")
        time.sleep(0.5)
    network.publish({stateful.host(2): nodes[2].address})
    endpoint = f"{stateful.host(2)} {client.cluster_port}"
    wait_until("the pod leads under its name", lambda: endpoint in " ".join(client.ask(nodes[0], client.cluster_port, "cluster slots")))
    client.verify(nodes[0])


def no_volumes(network: Network) -> None:
    """Of five pods, two are the majority of the shard, and three of the metadata group too."""
    stateful, client, nodes = install(network, "--set", "persistence.enabled=false,nodes=5,shards=1")

    def holders() -> list[int]:
        infos = [client.ask(pod, client.cluster_port, "info memory") for pod in nodes]
        return [number for number, lines in enumerate(infos) if "used_memory:0" not in lines]

    for also_lost in (0, 1):
        wait_until("three pods have the keys", lambda: len(holders()) == 3)
        held = holders()
        client.verify(nodes[held[2]])
        lost = held[:2] + [number for number in range(5) if number not in held][:also_lost]
        for number in lost:
            nodes[number].kill()
        for number, pod in zip(lost, stateful.bring_up(*lost)):
            nodes[number] = pod
        client.await_health(nodes)
        client.verify(nodes[lost[0]])
        client.write(nodes[lost[0]])


def shrinking(network: Network) -> None:
    checker = Container(network, MEMORY)
    checker.make_read_only()

    def hook(size: int) -> subprocess.CompletedProcess[str]:
        job = objects("--set", f"nodes={size}")["Job", "cache-slotcast-check-size"]
        expect(job["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback,pre-upgrade", "the hook runs before both")
        (container,) = job["spec"]["template"]["spec"]["containers"]
        return attempt(*checker.inside(), *container["command"], *container["args"])

    expect(hook(3).returncode == 0, "the hook passes before the first install, where Argo CD runs it")
    _, client, nodes = install(network, "--set", "nodes=5")
    expect(hook(5).returncode == 0, "the same size passes")
    for staying, named in (([*nodes[:3], nodes[4]], "cache-slotcast-3 cache-slotcast-4"), (nodes[:3], "cache-slotcast-4")):
        expect_refusal(hook(3), f"would remove {named},")
        (leaving,) = client.ask(nodes.pop(3), client.cluster_port, "cluster myid")
        expect(client.ask(nodes[0], client.cluster_port, f"cluster forget {leaving}") == ["OK"], "a node is told to leave")
        client.await_health(staying)
    expect(hook(3).returncode == 0, "pods that have left may go")
    client.verify(nodes[0])
    for pod in nodes:
        pod.kill()
    expect(hook(5).returncode == 0, "a cluster that is down can be upgraded")
    expect_refusal(hook(4), "would remove cache-slotcast-4,")


def rotation(network: Network) -> None:
    """The steps in the page's table, for the password and the secret at once."""
    stateful, old, nodes = install(network)
    new = Client(Machine(network), "NEW", old.cluster_port, old.standalone_port)
    new.keys = old.keys
    page = (ROOT / "docs/reference/kubernetes.md").read_text().replace("OLD", stateful.secrets["cluster-secret"])
    changes = [json.loads(f"{{{text}}}") for text in re.findall(r"`change '([^']*)'`", page)]
    for step, client in enumerate((old, new)):
        stateful.secrets |= changes[step] | changes[step + 2]
        for number in reversed(range(len(nodes))):
            nodes[number].terminate()
            client.write(nodes[number - 1])
            (nodes[number],) = stateful.bring_up(number)
            client.await_health(nodes)
            client.verify(nodes[number])
    expect(all("NOAUTH" in old.ask(pod, old.cluster_port, "ping")[0] for pod in nodes), "the old password is refused")
