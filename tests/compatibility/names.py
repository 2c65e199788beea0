"""The names that a server offers, and the list of those that have been released."""

import http.client
import re
import subprocess
from pathlib import Path

from nodes import PATIENCE_S

LIST = Path(__file__).resolve().parent / "released.txt"
HEAD = """# Every command, directive, flag and metric that slotcast has offered. The list only grows:
# `tests/compatibility/run --update` adds new names, and a line is never removed.
"""
KINDS = ("command", "directive", "flag", "metric")


def offered(nodes, metrics_port):
    """A set of names for each kind. A subcommand is `command|subcommand`."""
    address = nodes.addresses[0]
    usage = subprocess.run([nodes.binary, "--help"], capture_output=True, text=True, check=True).stdout
    scrape = http.client.HTTPConnection(address[0], metrics_port, timeout=PATIENCE_S)
    scrape.request("GET", "/metrics")
    page = scrape.getresponse().read().decode()
    scrape.close()
    options = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", usage, re.MULTILINE)
    return {
        "command": set(nodes.ask(address, "COMMAND", "LIST")),
        "directive": set(nodes.ask(address, "CONFIG", "GET", "*")[::2]),
        "flag": {flag for spellings in options for flag in spellings if flag},
        "metric": set(re.findall(r"^# TYPE (\S+)", page, re.MULTILINE)),
    }


def released():
    names = {kind: set() for kind in KINDS}
    for line in LIST.read_text().splitlines():
        if line and not line.startswith("#"):
            kind, name = line.split()
            names[kind].add(name)
    return names


def add(names):
    listed = released()
    LIST.write_text(HEAD + "".join(f"{kind} {name}\n" for kind in KINDS for name in sorted(listed[kind] | names[kind])))
