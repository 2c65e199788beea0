"""Scripts that build the cluster of docs/deploy.md from that page's own blocks, on the machines of machines.py."""

from blocks import Failure, shell_blocks
from checks import eventually
from sandbox import ROOT

ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
TRUST = "--cacert /etc/slotcast/tls/ca.crt"
AWAIT_HEALTH = "\n".join(eventually(f"slotcast status rediss://{address}:7000 {TRUST} &> /dev/null") for address in ADDRESSES)


def block(containing: str) -> str:
    found = [block.text for block in shell_blocks((ROOT / "docs/deploy.md").read_text()) if containing in block.text]
    if len(found) != 1:
        raise Failure(f"{len(found)} blocks of docs/deploy.md contain {containing!r}, and one is expected")
    return found[0]


def deliver_files(address: str) -> str:
    """Stands in for the page's scp, and leaves the shell on that machine."""
    return f"log_in {address}\ncp -rp ~/slotcast-setup/{address} ~/slotcast-node"


def start_node(address: str) -> str:
    return "\n".join([deliver_files(address), block("--check-config"), block("systemctl restart")])


def add_machine(address: str) -> str:
    return "\n".join(["cd ~/slotcast-setup", f"NODES={address}", block("subjectAltName"), start_node(address)])


FORM_CLUSTER = "\n".join(
    [
        block("cluster-seeds"),
        block("keyCertSign"),
        *map(add_machine, ADDRESSES),
        f"log_in {ADDRESSES[0]}",
        block("export REDISCLI_AUTH"),
        AWAIT_HEALTH,
    ]
)
