"""The Debian package and the tar file, installed and run by the blocks of docs/deploy.md and docs/reference/install.md."""

import shlex
import shutil
import socket
from pathlib import Path

from commands import PATIENCE_S, ROOT, Failure, attempt, binary, block, expect, expect_refusal, run
from machines import Machine, Network
from workload import Client

MANUAL = "deploy.md"
REFERENCE = "reference/install.md"
PASSWORD = "0123456789abcdef"
CONFIGURATION = "/etc/slotcast/slotcast.conf"
PACKAGING_TIMEOUT_S = 900
LINTIAN_EXCEPTIONS = (
    "no-changelog",  # The history is in git, and docs/reference/upgrade.md has the notes by version.
    "no-manual-page",  # --help lists every directive.
    "non-standard-file-perm",  # The configuration holds passwords.
)


def build(kind: str, folder: Path) -> Path:
    run(ROOT / "scripts/package", "--binary", binary(), "--output", folder / "packages", kind, timeout=PACKAGING_TIMEOUT_S)
    (package,) = (folder / "packages").iterdir()
    return package


def start_service(machine: Machine, prefix: str) -> None:
    """Does what systemd would do with the unit, but for its sandbox."""
    lines = machine.path(f"{prefix}/lib/systemd/system/slotcast.service").read_text().splitlines()
    unit = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
    machine.shell(f"install -d -m {unit['StateDirectoryMode']} -o {unit['User']} -g {unit['Group']} /var/lib/{unit['StateDirectory']}")
    expect(unit["Type"] == "notify", "the unit waits for the node")
    address = machine.path("/run/notify")
    address.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(str(address))
        address.chmod(0o666)
        notifications.settimeout(PATIENCE_S)
        entry = machine.entry(f"{unit['User']}:{unit['Group']}", unit["WorkingDirectory"], {"NOTIFY_SOCKET": "/run/notify"})
        machine.spawn(entry + shlex.split(unit["ExecStart"]))
        try:
            while b"READY=1" not in notifications.recv(4096).splitlines():
                pass
        except TimeoutError:
            raise Failure("the node has not told systemd that it is ready") from None


def paste(machine: Machine, prefix: str, text: str, environment: dict[str, str] | None = None) -> str:
    """Runs a block of a page, and stands in for its `systemctl` lines."""
    output, script = "", []
    for line in text.splitlines():
        if not line.startswith("sudo systemctl "):
            script.append(line)
            continue
        output += machine.shell("\n".join(script), environment)
        script.clear()
        if "restart" in line and machine.process:
            machine.terminate()
        if "restart" in line or "--now" in line:
            start_service(machine, prefix)
    return output + machine.shell("\n".join(script), environment)


def install_and_run(network: Network, package: Path, prefix: str, installation: str) -> list[Machine]:
    machines = [Machine(network) for _ in range(3)]
    for machine in machines:
        shutil.copy(package, machine.path("/tmp"))
        paste(machine, prefix, installation)
    first = machines[0]
    expect(first.shell(f"stat -c '%a %U:%G' {CONFIGURATION}") == "640 root:slotcast\n", "only root and the node read the passwords")
    findings = first.shell(f"systemd-analyze verify --man=no {prefix}/lib/systemd/system/slotcast.service 2>&1")
    expect("slotcast" not in findings, f"systemd-analyze has no remark: {findings}")
    completion = first.shell(f"source {prefix}/share/bash-completion/completions/slotcast; complete -p slotcast")
    expect("slotcast" in completion, "bash completes the command")
    expect(first.path(f"{prefix}/share/doc/slotcast/docs/internals/README.md").is_file(), "the manual is there")
    expect(paste(first, prefix, block(REFERENCE, "enable --now")) == "OK\n", "the single node takes a write")

    environment = {"SEEDS": " ".join(f"{machine.address}:7000" for machine in machines), "REDISCLI_AUTH": PASSWORD}
    for machine in machines:
        paste(machine, prefix, block(REFERENCE, "sudo tee"), environment | {"ADDRESS": machine.address})
    client = Client(first, PASSWORD, cluster_port=7000, standalone_port=6379)
    client.await_health(machines)
    expect("OK" in paste(first, prefix, block(REFERENCE, "until curl"), environment).split(), "the cluster takes a write")

    def restart(machine: Machine) -> Machine:
        start_service(machine, prefix)
        return machine

    client.through_a_kill(machines, restart)
    paste(first, prefix, installation)
    expect(PASSWORD in first.path(CONFIGURATION).read_text(), "installing again keeps the configuration")
    for machine in machines:
        machine.terminate()
    return machines


def deb(network: Network) -> None:
    package = build("deb", network.folder)
    exceptions = ",".join(LINTIAN_EXCEPTIONS)
    run("lintian", "--allow-root", "--fail-on=error,warning", f"--suppress-tags={exceptions}", package, timeout=PACKAGING_TIMEOUT_S)
    machine = install_and_run(network, package, "/usr", block(REFERENCE, "apt install"))[0]
    machine.shell("dpkg --install slotcast_*.deb")  # Unlike apt, it does so even for the same version.
    expect(PASSWORD in machine.path(CONFIGURATION).read_text(), "an upgrade keeps the configuration")
    expect(not list(machine.path("/etc/systemd/system").glob("*/slotcast.service")), "the package enables nothing")
    machine.shell("apt purge --yes slotcast")
    expect(not machine.path(CONFIGURATION).exists(), "purging removes the configuration")
    expect(not machine.succeeds("dpkg-statoverride", "--list", CONFIGURATION), "purging removes the override")
    expect(any(machine.path("/var/lib/slotcast").iterdir()), "purging keeps the data")


def tar(network: Network) -> None:
    refusals = {"unknown argument": ["rpm"], "needs a value": ["--binary"], "is not slotcast": ["--binary", "/bin/true", "tar"]}
    for reason, arguments in refusals.items():
        expect_refusal(attempt(ROOT / "scripts/package", *arguments), reason)
    installation = block(MANUAL, "sudo tar") + "\n" + block(REFERENCE, "sudo test -e")
    install_and_run(network, build("tar", network.folder), "/usr/local", installation)


def tls(network: Network) -> None:
    """The manual's cluster, with the real owners of its files. The first node returns from its kill without systemd."""
    package = build("tar", network.folder)
    machines = [Machine(network) for _ in range(3)]
    workstation = Machine(network)
    workstation.shell("\n".join(block(MANUAL, text) for text in ("cluster-seeds", "keyCertSign", "NODES=", "subjectAltName")))
    setup = workstation.path("/root/slotcast-setup")
    for machine in machines:
        shutil.copy(package, machine.path("/tmp"))
        shutil.copytree(setup / machine.address, machine.path("/root/slotcast-node"))
        for text in ("sudo tar", "--check-config", "systemctl restart"):
            paste(machine, "/usr/local", block(MANUAL, text))
        for file in (CONFIGURATION, "/etc/slotcast/tls/node.key"):
            expect(machine.shell(f"stat -c '%a %U:%G' {file}") == "640 root:slotcast\n", f"only root and the node read {file}")

    def restart(machine: Machine) -> Machine:
        machine.spawn(machine.bash(block(MANUAL, "-o slotcast")))
        return machine

    password = workstation.shell(block(MANUAL, "export REDISCLI_AUTH") + "\nprintenv REDISCLI_AUTH").strip()
    flags = ("--tls", "--cacert", "/etc/slotcast/tls/ca.crt")
    Client(workstation, password, cluster_port=7000, standalone_port=6379, flags=flags).through_a_kill(machines, restart)
