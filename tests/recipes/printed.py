"""Reads the recipes from docs/clients.md: each section's code block, and the port that it states in bold."""

import re
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/clients.md"
TRIAL_PORTS = {"cluster": 7000, "standalone": 7100, "sentinel": 7200}
PRODUCTION_LINES = re.compile(r"(?:#|//) In production:\n((?:[ \t]*(?:#|//) .*\n)+)")
AUTHORITY = "/etc/slotcast/tls/ca.crt"


@dataclass(frozen=True)
class Recipe:
    name: str
    port: str
    code: str

    @property
    def suits_trial(self):
        return "127.0.0.1" in self.code

    @property
    def suits_production(self):
        return "REDISCLI_AUTH" in self.code

    def code_for(self, cluster):
        """The code with the edits that the page asks of a reader: addresses, the CA's path, and the production lines."""
        code = self.code
        if cluster.password:
            code = PRODUCTION_LINES.sub(lambda lines: re.sub(r"(?m)^\s*(#|//) ", "", lines[1]), code)
        addresses = {}
        # A recipe names three nodes, however many there are. For the standalone port, the only address is that of the load balancer.
        for node, port in enumerate(cluster.client_ports(self.port)[:3], 1):
            if self.suits_trial:
                addresses[str(TRIAL_PORTS[self.port] + node)] = str(port)
            elif self.port == "sentinel":
                addresses[f'10.0.0.{node}", 26379'] = f'127.0.0.1", {port}'
            else:
                addresses["cache.example.com:6379"] = f"localhost:{port}"
        for printed, actual in addresses.items():
            code, count = re.subn(rf"\b{re.escape(printed)}\b", actual, code)
            if not count:
                raise ValueError(f"{self.name} states the {self.port} port, but its code lacks {printed}")
        if foreign := re.search(r"\b(7[0-3]0\d|2?6379|10\.0\.0\.\d+|example\.com)\b", code):
            raise ValueError(f"{self.name} names {foreign[0]}, which is not an address of the test's cluster")
        return code.replace(AUTHORITY, str(cluster.folder / "ca.crt"))


def recipes():
    found = []
    for section in re.split(r"(?m)^##+ ", PAGE.read_text()):
        name = section.partition("\n")[0]
        blocks = re.findall(r"```\w*\n(.*?)```", section, re.DOTALL)
        if not blocks:
            continue
        prose = " ".join(section.split())
        port = re.search(r"\*\*(\w+) port\*\*", prose)
        if len(blocks) != 1 or not port:
            raise ValueError(f"the section {name!r} needs one code block, and its port in bold")
        found.append(Recipe(name, port[1].lower(), blocks[0]))
    return found
