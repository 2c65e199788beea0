"""The Helm chart: what it renders, and real nodes that are started from that."""

import base64
import json
import os
import re
import shlex
from pathlib import Path

from commands import ROOT, attempt, block, expect, expect_refusal, run, version, wait_until
from containers import Container, paste
from machines import Machine, Network
from workload import Client

CHART = ROOT / "deploy/helm/slotcast"
KUBERNETES_VERSIONS = ("1.25", "1.37")
ZONE = "topology.kubernetes.io/zone"
UNITS = {"Mi": 1 << 20, "Gi": 1 << 30}
# Between them, these take every branch of the templates.
VARIANTS = (
    "nodes=5,copies=5,antiAffinity.mode=preferred,persistence.storageClass=fast,auth.password=secret,image.tag=other",
    "nodes=1,copies=1,persistence.enabled=false,disruptionBudget.enabled=false,auth.existingSecret=mine,image.pullSecrets={pull}",
    "zones.enabled=true,zones.spread=preferred,staleNameSeconds=0",
    "nodeSelector.disk=ssd,tolerations[0].key=cache,priorityClassName=high,podAnnotations.team=web,service.annotations.team=web",
    "extraVolumes[0].name=tls,extraVolumes[0].secret.secretName=tls,extraVolumeMounts[0].name=tls,extraVolumeMounts[0].mountPath=/tls",
)
REFUSED = {
    "nodes=2": "need as many nodes",
    "resources.limits.memory=null": "memory",
    "resources.limits.memory=1GB": "a size such as",
    "maxmemoryPercent=100": "maxmemoryPercent",
    "replicas=5": "replicas",
    "auth.password=a,auth.existingSecret=b": "not both",
}


def template(*flags: str, release: str = "cache") -> list[str | Path]:
    """`helm template` asks no cluster, and is given none."""
    return ["env", f"KUBECONFIG={os.devnull}", "helm", "template", release, CHART, "--namespace=default", *flags]


def objects(*flags: str, release: str = "cache") -> dict[tuple[str, str], dict]:
    found = json.loads(run("yq", "--slurp", ".", input=run(*template(*flags, release=release))))
    return {(each["kind"], each["metadata"]["name"]): each for each in found if each}


def flags_of_the_pages() -> list[str]:
    text = block("deploy.md", "helm install") + "\n" + (ROOT / "docs/reference/kubernetes.md").read_text()
    text = text.replace("$IMAGE", "registry.example.com/slotcast")
    return [shlex.split(value)[0] for value in re.findall(r"--set ('[^']*'|[^\s`]+)", text)]


def rendering(folder: Path) -> None:
    run("env", f"KUBECONFIG={os.devnull}", "helm", "lint", "--strict", CHART)
    files = []
    for n, values in enumerate([*flags_of_the_pages(), *VARIANTS]):
        files.append(folder / f"{n}.yaml")
        files[-1].write_text(run(*template("--set", values)))
    for kubernetes in KUBERNETES_VERSIONS:
        findings = run("kubernetes-validate", "--strict", "--quiet", "--kubernetes-version", kubernetes, *files, timeout=900)
        expect(not findings, f"kubernetes-validate has no remark: {findings}")
    for values, reason in REFUSED.items():
        expect_refusal(attempt(*template("--set", values)), reason)
    three, four = (objects("--set", f"nodes={nodes}")["StatefulSet", "cache-slotcast"]["spec"]["template"] for nodes in (3, 4))
    limits = {"1Gi": 70, "1.5G": 70, "64Gi": 70, "512Mi": 64, "0.5Gi": 64, "268435456": 52, "128e6": 26, "64Mi": 10}
    percents = {f"resources.limits.memory={limit},persistence.size=1Ti": percent for limit, percent in limits.items()}
    percents |= {"resources.limits.memory=2Gi,shards=1": 50, "resources.limits.memory=2Gi": 60}  # The default volume is the bound.
    for values, percent in (percents | {"shards=1": 70, "shards=1,maxmemoryPercent=50": 50}).items():
        text = objects("--set", values)["ConfigMap", "cache-slotcast"]["data"]["slotcast.conf"]
        expect(f"\n#since-format-6 maxmemory {percent}%\n" in text, f"{values} gives maxmemory {percent}%")
    text = objects("--set", "shards=1")["ConfigMap", "cache-slotcast"]["data"]["slotcast.conf"]
    expect("\nmaxmemory 40%\n" in text, "an earlier image keeps room for a shard twice")
    for grace, linger in {15: 0, 25: 5, 60: 10}.items():
        text = objects("--set", f"terminationGracePeriodSeconds={grace}")["ConfigMap", "cache-slotcast"]["data"]["slotcast.conf"]
        expect(f"\n#since-format-7 shutdown-linger {linger}\n" in text, f"a stop fits into {grace} s")
    reused = objects("--set", "zones=null,staleNameSeconds=null,persistence.autoRecover=null")["StatefulSet", "cache-slotcast"]
    expect(reused["spec"]["template"] == three, "the values of an earlier release get the new defaults")
    own = "topologySpreadConstraints[0].maxSkew=2,topologySpreadConstraints[0].topologyKey"
    for key, skews in {"rack": [2, 1], ZONE: [2]}.items():
        pod = objects("--set", f"zones.enabled=true,{own}={key}")["StatefulSet", "cache-slotcast"]["spec"]["template"]["spec"]
        expect([each["maxSkew"] for each in pod["topologySpreadConstraints"]] == skews, f"beside {key}, one constraint is for zones")
    expect(three == four, "a further pod restarts no other")
    expect(three["spec"]["containers"][0]["image"] == f"slotcast:{version()}", "the chart has the server's version")
    expect(all(len(name) <= 63 for _, name in objects(release="x" * 53)), "the longest release gives valid names")


class StatefulSet:
    """Does for the rendered objects what Kubernetes would."""

    def __init__(self, network: Network, *flags: str) -> None:
        self.network, self.objects = network, objects(*flags)
        self.name = "cache-slotcast"
        self.spec = self.objects["StatefulSet", self.name]["spec"]
        self.pod = self.spec["template"]["spec"]
        (self.container,) = self.pod["containers"]
        secrets = self.objects["Secret", self.name]["data"]
        self.secrets = {key: base64.b64decode(value).decode() for key, value in secrets.items()}
        limit = self.container["resources"]["limits"]["memory"]
        self.memory = int(limit[:-2]) * UNITS[limit[-2:]]

    def port(self, service_port: str) -> int:
        (target,) = (port["targetPort"] for port in self.objects["Service", self.name]["spec"]["ports"] if port["name"] == service_port)
        return self.container_port(target)

    def container_port(self, name: str) -> int:
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def host(self, number: int) -> str:
        return f"{self.name}-{number}.{self.spec['serviceName']}.default.svc.cluster.local"

    def claim(self, number: int) -> Path:
        return self.network.folder / f"data-{self.name}-{number}"

    def mount(self, pod: Container, number: int, mount: dict) -> None:
        group, path = self.pod["securityContext"]["fsGroup"], mount["mountPath"]
        volume = next((volume for volume in self.pod["volumes"] if volume["name"] == mount["name"]), None)
        if volume is None:
            (self.claim(number) / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
            os.chown(self.claim(number), 0, group)
            self.claim(number).chmod(0o2775)
            pod.bind(self.claim(number), path)
        elif "emptyDir" in volume:
            (pod.folder / "empty").mkdir()
            (pod.folder / "empty").chmod(0o777)
            pod.bind(pod.folder / "empty", path)
        elif "configMap" in volume:
            for name, text in self.objects["ConfigMap", volume["configMap"]["name"]]["data"].items():
                pod.write(f"{path}/{name}", text)
        else:
            for item in volume["secret"]["items"]:
                file = pod.write(f"{path}/{item['path']}", self.secrets[item["key"]])
                os.chown(file, 0, group)
                file.chmod(volume["secret"]["defaultMode"])

    def start(self, number: int) -> Container:
        """A new pod, at a new address. DNS does not know of it yet."""
        pod = Container(self.network, self.memory)
        pod.settings["USER"] = "{runAsUser}:{runAsGroup}".format(**self.pod["securityContext"])
        fields = {"status.podIP": pod.address, "metadata.name": f"{self.name}-{number}", f"metadata.labels['{ZONE}']": f"zone-{number % 3}"}
        for variable in self.container["env"]:
            match variable.get("valueFrom"):
                case None:
                    pod.environment[variable["name"]] = variable["value"]
                case {"fieldRef": {"fieldPath": path}}:
                    pod.environment[variable["name"]] = fields[path]
                case {"secretKeyRef": {"key": key}} if key in self.secrets:
                    pod.environment[variable["name"]] = self.secrets[key]
        for mount in self.container["volumeMounts"]:
            self.mount(pod, number, mount)
        pod.make_read_only()
        pod.spawn(pod.command([re.sub(r"\$\((\w+)\)", lambda name: pod.environment[name[1]], word) for word in self.container["args"]]))
        return pod

    def passes(self, probe: str, pod: Container) -> bool:
        expect(pod.process.poll() is None, f"the node on {pod.name} runs")
        request = self.container[probe]["httpGet"]
        return pod.succeeds("curl", "-fs", f"http://{pod.address}:{self.container_port(request['port'])}{request['path']}")

    def bring_up(self, *numbers: int) -> list[Container]:
        """DNS lags: until their startup probes pass, the pods' names are unknown or lead to their former addresses."""
        pods = [self.start(number) for number in numbers]
        wait_until("the startup probes pass", lambda: all(self.passes("startupProbe", pod) for pod in pods))
        self.network.publish({self.host(number): pod.address for number, pod in zip(numbers, pods)})
        return pods


def pods(network: Network) -> None:
    stateful = StatefulSet(network)
    client = Client(Machine(network), stateful.secrets["password"], stateful.port("cluster"), stateful.port("standalone"))

    def settle() -> None:
        client.await_health(nodes)
        wait_until("all pods are ready", lambda: all(stateful.passes("readinessProbe", pod) for pod in nodes))
        client.verify(nodes[-1])

    def paste_on(*containing: str) -> str:
        definition = block("reference/kubernetes.md", "on() {").splitlines()[0]
        script = "\n".join([definition, *(block("reference/kubernetes.md", text) for text in containing)])
        return paste(script, 'kubectl() { enter "$2" "${@:4}"; }', {f"{stateful.name}-{n}": pod for n, pod in enumerate(nodes)})

    nodes = stateful.bring_up(0)
    expect(stateful.passes("livenessProbe", nodes[0]) and not stateful.passes("readinessProbe", nodes[0]), "a lone pod lives, unready")
    nodes += stateful.bring_up(1, 2)
    client.through_a_kill(nodes, lambda _: stateful.bring_up(0)[0])
    settle()
    expect(paste_on("on() {").startswith("OK\nworld\n"), "the page's write is read")
    limit = client.ask(nodes[0], client.cluster_port, "config get maxmemory")
    expect(limit[1:] == [str(stateful.memory // 100 * 70)], f"maxmemory follows the pod's limit: {limit}")
    wait_until("clients are told the pods' names", lambda: stateful.host(1) in client.ask(nodes[0], client.cluster_port, "cluster slots"))

    for pod in nodes:
        pod.kill()
    nodes = stateful.bring_up(0, 1, 2)
    settle()

    # The first seed, which would form a cluster if there were none.
    nodes[0].terminate()
    stateful.claim(0).rename(network.folder / "lost")
    nodes[:1] = stateful.bring_up(0)
    # A rolling update and the disruption budget let the next pod go once this one is ready.
    wait_until("the empty pod is ready", lambda: stateful.passes("readinessProbe", nodes[0]))
    info = client.ask(nodes[0], client.cluster_port, "cluster info")
    expect("cluster_known_nodes:3" in info, f"it is ready only once it has the lost node's place: {info}")
    settle()

    nodes += stateful.bring_up(3)
    settle()
    paste_on("cluster forget")
    nodes.pop().terminate()
    settle()
