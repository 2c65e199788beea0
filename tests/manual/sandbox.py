"""One bash for one page, in a temporary folder that stands in for the repository's root.

It differs from a reader's shell in these ways only:

- ports are replaced (ports.py), the default port 6379 included;
- the machines 10.0.0.N, sudo and systemctl are stand-ins (machines.py);
- `slotcast` is $SLOTCAST_BINARY, and `scripts/cluster` runs it on the folder's own data/ instead of building;
- redis-cli gets -e, so that an error reply fails the command; in a transcript it prints as on a terminal instead.
"""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from blocks import Failure
from machines import localize
from ports import Ports
from waiting import wait_until

ROOT = Path(__file__).resolve().parents[2]
BLOCK_TIMEOUT_S = 90
SHOWN_CHARACTERS = 600
# What -e misses: redis-cli --cluster prints a node's error reply and may still exit with 0.
ERROR_REPLY = re.compile(r"(^|: |\[)(ERR|CLUSTERDOWN|MOVED|NOAUTH|NOPERM|WRONGPASS|UNCERTAIN)\b.*", re.MULTILINE)
PRELUDE = """
set -Eeuo pipefail
shopt -s inherit_errexit
trap 'echo "exit code $? of: $BASH_COMMAND" >&2' ERR
"""


def wrappers(folder: Path, binary: Path, ports: Ports) -> dict[str, str]:
    """The scripts that stand in for the pages' programs, by path."""
    redis_cli = shutil.which("redis-cli")
    if redis_cli is None:
        raise Failure("redis-cli is not installed")
    server, cli, cluster, data = (
        shlex.quote(str(path)) for path in (binary, redis_cli, ROOT / "scripts/cluster", folder / "data")
    )
    default_port, base_port = ports.rewrite("6379"), ports.rewrite("7001")
    cluster += ports.rewrite(" --standalone-port 7101 --sentinel-port 7201")
    return {
        "bin/slotcast": f'case "$1" in status | backup | restore | follow | cluster) exec {server} "$@" ;; esac\n'
        f'case " $* " in *" --port "*) ;; *) set -- "$@" --port {default_port} ;; esac\n'
        f'exec {server} "$@"',
        "bin/redis-cli": f'[ -z "$AT_TERMINAL" ] || exec {cli} --no-raw -p {default_port} "$@"\n'
        f'exec {cli} -e -p {default_port} "$@"',  # A later -p wins.
        "scripts/cluster": f'exec {cluster} --data {data} --base-port {base_port} --binary "$(command -v slotcast)" "$@"',
    }


class Sandbox:
    def __init__(self, folder: Path, binary: Path, ports: Ports) -> None:
        self.folder, self.ports, self.steps = folder, ports, 0
        for name in ("bin", "machines", "scripts", "steps", "tmp"):
            (folder / name).mkdir(parents=True)
        for name, script in wrappers(folder, binary, ports).items():
            (folder / name).write_text(f"#!/bin/sh\n{script}\n")
            (folder / name).chmod(0o755)
        shutil.copy(ROOT / "cluster.conf", folder)
        (folder / "machines/slotcast").symlink_to(binary)
        # Nothing else is inherited: a page must set every variable that it uses, and REDISCLI_AUTH or a proxy would interfere.
        environment = {"PATH": f"{folder}/bin:{os.environ['PATH']}", "HOME": str(folder), "TMPDIR": f"{folder}/tmp"}
        self.shell = subprocess.Popen(
            ["bash"], stdin=subprocess.PIPE, bufsize=0, cwd=folder, env=environment, start_new_session=True
        )
        self.send(PRELUDE)
        self.send(f"source {shlex.quote(str(ROOT / 'tests/manual/machines.sh'))}")
        self.send(self.rewrite("log_in 10.0.0.1"))

    def rewrite(self, text: str) -> str:
        """Replaces the ports, addresses and system folders in a page's text with the sandbox's."""
        return localize(self.ports.rewrite(text), self.folder)

    def send(self, line: str) -> None:
        assert self.shell.stdin is not None
        try:
            self.shell.stdin.write(f"{line}\n".encode())
        except BrokenPipeError:
            raise Failure("the shell has ended") from None

    def run(self, text: str, block_output: Path | None = None, expects_error: bool = False) -> Path:
        """Runs `text` and returns the file with its output. A check finds its block's output in the file $OUTPUT."""
        self.steps += 1
        script, output, done = (self.folder / f"steps/{self.steps}.{end}" for end in ("sh", "out", "done"))
        script.write_text(self.rewrite(text) + "\n")
        output.touch()
        if block_output:
            self.send(f"OUTPUT={shlex.quote(str(block_output))}")
        self.send(
            "source {} < /dev/null >> {} 2>&1; : > {}".format(*(shlex.quote(str(p)) for p in (script, output, done)))
        )
        try:
            wait_until("its end", lambda: done.exists() or self.shell.poll() is not None, BLOCK_TIMEOUT_S, pause=0.02)
        except TimeoutError:
            raise Failure(f"it did not end within {BLOCK_TIMEOUT_S} s: {tail(output)}") from None
        if not done.exists():
            raise Failure(f"the shell ended: {tail(output)}")
        if not expects_error and (error := ERROR_REPLY.search(output.read_text(errors="replace"))):
            raise Failure(f"it printed an error reply: {error[0]}")
        return output


def tail(output: Path) -> str:
    """The end of a step's output, on one line."""
    return " | ".join(output.read_text(errors="replace")[-SHOWN_CHARACTERS:].strip().splitlines())
