"""Machines for a test: each a temporary root folder and a network namespace, joined by a bridge that leads nowhere else.

A machine sees this system's /usr and /etc through overlays, and no checkout. What it writes stays in memory. Each test has
mount, network and process namespaces of its own, so all of it ends with the test.
"""

import os
import subprocess
from pathlib import Path

from commands import SHOWN_CHARACTERS, attempt, expect, run

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
SUDO = 'sudo() { if [ "$1" = -u ]; then setpriv --reuid="$2" --regid="$2" --clear-groups "${@:3}"; else "$@"; fi; }'
BORROWED = ("usr", "etc", "var/lib/dpkg")
EMPTY = ("dev", "proc", "root", "run", "tmp", "var/cache/apt/archives/partial", "var/lib/apt/lists/partial", "var/log/apt")


class Network:
    """10.0.0.0/24, with a hosts file as its name service."""

    def __init__(self, folder: Path) -> None:
        expect(os.getpid() == 1, "the test has namespaces of its own")
        self.folder, self.names, self.machines = folder, {"localhost": "127.0.0.1"}, []
        for point in (folder, "/run"):  # `ip netns` keeps its names in /run.
            run("mount", "-t", "tmpfs", "none", point)
        run("ip", "-batch", "-", input="link add name switch type bridge\nlink set dev switch up\n")
        self.hosts = folder / "hosts"
        self.publish({})

    def publish(self, names: dict[str, str]) -> None:
        self.names |= names
        self.hosts.write_text("".join(f"{address} {name}\n" for name, address in self.names.items()))

    def logs(self) -> str:
        logs = [machine.log for machine in self.machines if machine.log.exists()]
        return "".join(f"\n-- {log.parent.name}\n{log.read_text(errors='replace')[-SHOWN_CHARACTERS:]}" for log in logs)


class Machine:
    """Each new one has the next address, from 10.0.0.1 on."""

    def __init__(self, network: Network) -> None:
        network.machines.append(self)
        self.name, self.address = f"machine{len(network.machines)}", f"10.0.0.{len(network.machines)}"
        self.folder = network.folder / self.name
        self.root, self.log = self.folder / "root", self.folder / "log"
        self.process: subprocess.Popen | None = None
        self.make_root()
        self.bind(network.hosts, "/etc/hosts")
        outside = [
            f"netns add {self.name}",
            f"link add name {self.name} type veth peer name eth0 netns {self.name}",
            f"link set dev {self.name} master switch up",
        ]
        inside = [f"address add {self.address}/24 dev eth0", "link set dev eth0 up", "link set dev lo up"]
        run("ip", "-batch", "-", input="\n".join(outside) + "\n")
        run("ip", "-netns", self.name, "-batch", "-", input="\n".join(inside) + "\n")

    def make_root(self) -> None:
        self.root.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", "mode=755", "none", self.root)
        for name in BORROWED:
            upper, work = self.folder / "upper" / name, self.folder / "work" / name
            for folder in (upper, work, self.root / name):
                folder.mkdir(parents=True)
            run("mount", "-t", "overlay", "-o", f"lowerdir=/{name},upperdir={upper},workdir={work}", "none", self.root / name)
        for name in EMPTY:
            (self.root / name).mkdir(parents=True)
        self.path("/tmp").chmod(0o1777)
        for name in ("bin", "sbin", "lib", "lib64"):
            (self.root / name).symlink_to(f"usr/{name}")
        for device in ("/dev/null", "/dev/urandom"):
            self.bind(Path(device), device)
        self.path("/dev/fd").symlink_to("/proc/self/fd")
        run("mount", "-t", "proc", "none", self.path("/proc"))
        self.write("/etc/nsswitch.conf", "passwd: files\ngroup: files\nshadow: files\nhosts: files\n")
        self.write("/etc/hosts", "")

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def write(self, inside: str, text: str) -> Path:
        file = self.path(inside)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)  # A link could lead out of the root.
        file.write_text(text)
        return file

    def bind(self, source: Path, inside: str) -> None:
        point = self.path(inside)
        if source.is_dir():
            point.mkdir(parents=True, exist_ok=True)
        else:
            point.touch()
        run("mount", "--bind", source, point)

    def make_read_only(self) -> None:
        for name in ("", *BORROWED):
            run("mount", "-o", "remount,bind,ro", self.root / name)

    def entry(self, user: str = "0:0", folder: str = "/tmp", environment: dict[str, str] | None = None) -> list[str]:
        """What goes before a command to run it here. Each of these programs becomes the next, so a signal reaches the command."""
        uid, gid = user.split(":")
        variables = [f"{name}={value}" for name, value in {"PATH": PATH, **(environment or {})}.items()]
        enter = ["nsenter", f"--net=/run/netns/{self.name}", "chroot", str(self.root)]
        become = ["setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--no-new-privs"]
        return [*enter, *become, "env", "--ignore-environment", f"--chdir={folder}", *variables]

    def bash(self, script: str, environment: dict[str, str] | None = None) -> list[str]:
        """The command that runs a script as root, for whom `sudo` does nothing unless it names another user."""
        return [*self.entry(environment=environment), "bash", "-euo", "pipefail", "-c", f"{SUDO}\n{script}"]

    def shell(self, script: str, environment: dict[str, str] | None = None) -> str:
        return run(*self.bash(script, environment))

    def succeeds(self, *words: str) -> bool:
        return attempt(*self.entry(), *words).returncode == 0

    def spawn(self, words: list[str]) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def terminate(self) -> None:
        self.process.terminate()
        code = self.process.wait()
        expect(code == 0, f"the node on {self.name} ends with 0 after SIGTERM, not with {code}")
