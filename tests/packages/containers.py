"""The Dockerfile's last stage, carried out on a machine instead of by an engine; and the Compose file's nodes in such containers."""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

from commands import ROOT, Failure, attempt, binary, block, expect, expect_refusal, run, version, wait_until
from machines import Machine, Network
from workload import Client

DOCKERFILE = ROOT / "deploy/Dockerfile"
COMPOSE = ("docker-compose", "--file", ROOT / "deploy/compose.yaml", "config", "--format", "json")
MEMORY = 1 << 30
# All that a configuration file or a shell could take for syntax.
AWKWARD_PASSWORD = "a b\"c'd\\n#$e`f` é\\"


def last_stage() -> list[tuple[str, str]]:
    lines = DOCKERFILE.read_text().replace("\\\n", " ").rpartition("\nFROM ")[2].splitlines()[1:]
    return [tuple(line.split(" ", 1)) for line in lines if line and not line.startswith("#")]


class Container(Machine):
    def __init__(self, network: Network, memory: int) -> None:
        super().__init__(network)
        self.settings: dict[str, str] = {}
        self.environment: dict[str, str] = {}
        for instruction, rest in last_stage():
            self.carry_out(instruction, rest)
        # Where a node finds its limit with control groups of version 2.
        self.write("/sys/fs/cgroup/memory.max", f"{memory}\n")

    def carry_out(self, instruction: str, rest: str) -> None:
        match instruction:
            case "RUN" if rest.startswith("apt-get"):
                pass  # This system's packages stand in.
            case "RUN":
                self.shell(rest)
            case "COPY":
                *flags, source, target = rest.split()
                self.path(target).parent.mkdir(parents=True, exist_ok=True)
                self.path(target).unlink(missing_ok=True)
                shutil.copy(binary() if "--from=build" in flags else ROOT / source, self.path(target))
            case "ENV":
                self.environment.update([rest.split("=", 1)])
            case "USER" | "WORKDIR" | "VOLUME" | "EXPOSE" | "HEALTHCHECK" | "ENTRYPOINT":
                self.settings[instruction] = rest
            case _:
                raise Failure(f"the test does not know the Dockerfile's {instruction}")

    def inside(self) -> list[str]:
        return self.entry(self.settings["USER"], self.settings["WORKDIR"], self.environment)

    def command(self, arguments: list[str]) -> list[str]:
        return [*self.inside(), *json.loads(self.settings["ENTRYPOINT"]), *arguments]

    def is_healthy(self) -> bool:
        return attempt(*self.inside(), *json.loads(self.settings["HEALTHCHECK"].partition(" CMD ")[2])).returncode == 0


def paste(script: str, exec_function: str, containers: dict[str, Container]) -> str:
    """Runs a page's block. `exec_function` stands in for the page's tool, and calls `enter NAME COMMAND...`."""
    cases = "".join(f'{name}) {shlex.join(container.inside())} "${{@:2}}" ;;\n' for name, container in containers.items())
    return run("bash", "-euo", "pipefail", "-c", f"enter() {{ case $1 in\n{cases}*) exit 1 ;; esac; }}\n{exec_function}\n{script}")


def dockerfile(folder: Path) -> None:
    findings = run("dockerfile-utils", "lint", DOCKERFILE)
    expect(not findings.strip(), f"dockerfile-utils has no remark: {findings}")
    # Cargo finds the workspace whole among the files that the engine is sent.
    patterns = Path(f"{DOCKERFILE}.dockerignore").read_text().splitlines()
    sent = [pattern[1:] for pattern in patterns if pattern.startswith("!")]
    left_out = [f"--exclude={pattern[3:]}" for pattern in patterns if pattern.startswith("**/")]
    run("tar", "-cf", folder / "context.tar", *left_out, *sent, cwd=ROOT)
    run("tar", "-xf", "context.tar", cwd=folder)
    run("cargo", "tree", "--locked", "--depth=1", cwd=folder)
    for source in (rest.split()[-2] for instruction, rest in last_stage() if instruction == "COPY" and "--from" not in rest):
        expect((folder / source).is_file(), f"the engine is sent {source}")
    tracked = run("git", "ls-files", "src", "crates", cwd=ROOT).splitlines()
    expect(all((folder / file).exists() for file in tracked if (ROOT / file).exists()), "the engine is sent all sources")


def image(network: Network) -> None:
    container = Container(network, MEMORY)
    container.write("/etc/slotcast/slotcast.conf", "timeout 7\nhz 20\n")
    container.write("/run/password", AWKWARD_PASSWORD + "\r\n")
    container.write("/run/empty", "\n")
    defaults = container.environment
    for reason, environment in {
        "requirepass": {},
        "SLOTCAST_ZONE is empty": {"SLOTCAST_ZONE": ""},
        "needs SLOTCAST_PASSWORD": {"SLOTCAST_SECOND_PASSWORD": "other"},
        "cannot read": {"SLOTCAST_PASSWORD_FILE": "/run/missing"},
        "is empty": {"SLOTCAST_PASSWORD_FILE": "/run/empty"},
        "choose one": {"SLOTCAST_PASSWORD_FILE": "/run/password", "SLOTCAST_PASSWORD": "other"},
    }.items():
        container.environment = defaults | environment
        expect_refusal(attempt(*container.command([])), reason)
    expect(not container.is_healthy(), "a container without a node is unhealthy")

    container.environment = defaults | {"SLOTCAST_PASSWORD_FILE": "/run/password", "SLOTCAST_CLUSTER_SECRET": "new\nold"}
    container.spawn(container.command(["--hz", "30"]))
    wait_until("the container is healthy", container.is_healthy)
    client = Client(Machine(network), AWKWARD_PASSWORD, cluster_port=6379, standalone_port=6379)
    settings = client.ask(container, 6379, "config get timeout", "config get hz", "config get maxmemory")
    expect(settings[1::2] == ["7", "30", str(MEMORY // 100 * 75)], f"file, flag and limit apply: {settings}")
    process = Path("/proc", str(container.process.pid))
    expect("\nUid:\t10001\t" in (process / "status").read_text(), "the node is not root")
    expect((process / "cmdline").read_text().split("\0") == ["slotcast", "-", "--hz", "30", ""], "the command line has no secret")
    expect(run(*container.command(["redis-cli", "set", "hello", "world"])) == "OK\n", "redis-cli is logged in")
    container.terminate()
    expect(container.path("/data/dump.rdb").is_file(), "the keys are saved in the volume")

    container.write("/etc/redis.conf", "protected-mode no\nhz 40\n")
    expect("is good" in run(*container.command(["slotcast", "--check-config", "/etc/redis.conf"])), "the program checks a file")
    container.spawn(container.command(["slotcast", "/etc/redis.conf"]))
    wait_until("a container with a file of its own is healthy", container.is_healthy)
    settings = client.ask(container, 6379, "config get hz", "config get timeout")
    expect(settings[1::2] == ["40", "0"], f"that file applies instead: {settings}")
    expect("NOAUTH" in run(*container.inside(), "redis-cli", "get", "hello"), "the password still holds")
    container.terminate()


def settings_for_queues() -> dict[str, str]:
    advice = (ROOT / "docs/reference/install.md").read_text().partition("BullMQ need")[2].partition("\n\n")[0]
    return dict(re.findall(r"`(SLOTCAST_\w+)=(\w+)`", advice))


def compose(network: Network) -> None:
    expect_refusal(attempt(*COMPOSE, env=os.environ | {"SLOTCAST_PASSWORD": ""}), "SLOTCAST_PASSWORD")
    environment = os.environ | {"SLOTCAST_PASSWORD": "secret"}
    for service in json.loads(run(*COMPOSE, env=environment | settings_for_queues()))["services"].values():
        flags = " ".join(service["command"])
        expect(flags.endswith("policy noeviction"), f"the advice for queues keeps their jobs: {flags}")
    services = json.loads(run(*COMPOSE, env=environment))["services"]
    containers, commands = {}, {}
    for name, service in services.items():
        expect(service["image"] == f"slotcast:{version()}" and service["read_only"], f"{name} has this version, read-only")
        expect(service["command"][-2:] == ["--maxmemory-policy", "allkeys-adaptive"], f"{name} is a cache by default")
        container = containers[name] = Container(network, int(service["mem_limit"]))
        container.environment |= service["environment"]
        for volume in service["volumes"]:
            # As the engine does, a new volume begins with the image's folder and its owner.
            run("cp", "--archive", container.path(volume["target"]), network.folder / volume["source"])
            container.bind(network.folder / volume["source"], volume["target"])
        container.make_read_only()
        network.publish({name: container.address})
        commands[container] = container.command(service["command"])
        container.spawn(commands[container])
        if len(containers) == 1:
            wait_until("the first node answers", lambda first=container: first.succeeds("curl", "-fs", "127.0.0.1:9121/live"))
            expect(not container.is_healthy(), "a node without its cluster is unhealthy")

    def restart(container: Container) -> Container:
        container.spawn(commands[container])
        return container

    nodes = list(containers.values())
    Client(Machine(network), "secret", cluster_port=7000, standalone_port=6379).through_a_kill(nodes, restart)
    wait_until("all containers are healthy", lambda: all(node.is_healthy() for node in nodes))
    output = paste(block("deploy.md", "docker compose exec"), 'docker() { enter "${@:3}"; }', containers)
    expect(output.startswith("OK\n"), f"the page's write is taken: {output}")
