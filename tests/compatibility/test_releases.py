"""The server still opens the files of earlier releases, and still offers every name that they offered. `record` writes a fixture."""

import json
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import answers
import names
from nodes import Failure, Nodes, free_addresses
from progress import Progress

FIXTURES = Path(__file__).resolve().parent / "fixtures"
ARCHIVES = sorted(path.stem for path in FIXTURES.glob("*.json"))
HOST = "127.0.0.1"
NODES = 3
# Fixtures that are open at once. Each release adds some, and starved nodes lose their leaders.
AT_ONCE = 6
# Replicas are compared with what their own version answered, so they must answer instead of redirecting.
FLAGS = ["--replica-max-staleness", 0, "--enable-debug-command", "yes", "--io-threads", 1]


class Fixture:
    """One archive, opened by the server under test, and what its own version answered."""

    def __init__(self, name, nodes, newest):
        self.name, self.nodes, self.newest = name, nodes, newest
        recording = json.loads((FIXTURES / f"{name}.json").read_text())
        self.slots, self.reads, self.writes = recording["slots"], recording["reads"], recording["writes"]
        self.changed = recording["reads changed by the writes"]

    def start(self):
        nodes = self.nodes
        nodes.start()
        if nodes.is_cluster:
            nodes.wait("the same nodes lead the same slots", lambda: all(nodes.slot_map(node) == self.slots for node in nodes.addresses))

    def open(self):
        with tarfile.open(FIXTURES / f"{self.name}.tar.xz") as archive:
            archive.extractall(self.nodes.folder)
        self.start()
        self.read_back()

    def read_back(self):
        """From the leaders, and then from each node's own replicas."""
        nodes = self.nodes
        if not nodes.is_cluster:
            answers.compare(nodes, self.reads)
            return
        listings = [read for read in self.reads if read[1][0] == "KEYS"]
        others = [read for read in self.reads if read not in listings]
        answers.compare(nodes, others)
        nodes.wait("the replicas agree", lambda: len({str(nodes.ask(node, "DEBUG", "DIGEST")) for node in nodes.addresses}) == 1)
        answers.compare(nodes, listings)  # Followers take part in this, so they must have caught up.
        for address in nodes.addresses:
            answers.compare(nodes, [[["READONLY"], words, reply] for setup, words, reply in others if not setup], address)
        # A node that rejects some of its files is filled again by the others, and no reply would show it.
        for number in range(1, NODES + 1):
            log = "\n".join(nodes.log(number))
            if "goes on where it stopped" not in log or " ERROR " in log:
                raise Failure(f"node {number} did not go on from its own files: {nodes.complaint(number)}")

    def write(self):
        if self.nodes.is_cluster:
            self.nodes.wait(f"cluster_version is {self.newest}", lambda: self.nodes.version() == self.newest)
        answers.compare(self.nodes, self.writes)
        overtaken = [read[:2] for read in self.changed]
        self.reads = [read for read in self.reads if read[:2] not in overtaken] + self.changed
        self.read_back()

    def restart(self):
        self.nodes.stop()
        self.start()
        self.read_back()


STEPS = {"opens whole": Fixture.open, "takes writes": Fixture.write, "survives a restart": Fixture.restart}


def take_steps(binary, name, addresses, newest):
    is_cluster = name.startswith("cluster-")
    flags = [*FLAGS, *(["--appendonly", "yes"] if name.startswith("journal-") else [])]
    further_ports = {"has_replica_ports": is_cluster, "has_standalone_ports": name.endswith("-one-shard")}
    with Nodes(binary, addresses if is_cluster else addresses[:1], flags, is_cluster, **further_ports) as nodes:
        fixture = Fixture(name, nodes, newest)
        for step, check in STEPS.items():
            check(fixture)
            yield step


@pytest.fixture(scope="module")
def survey(server_binary, options):
    """The names that a new cluster of one node offers, and its format version."""
    address, (_, metrics_port) = free_addresses(HOST, 2)
    with Nodes(server_binary, [address], ["--metrics-port", metrics_port]) as nodes:
        nodes.start()
        offered = names.offered(nodes, metrics_port)
        if options.update:
            names.add(offered)
        return offered, nodes.version()


@pytest.fixture(scope="module")
def progress(server_binary, survey, selected):
    """Of each archive. They run side by side, because a start is mostly waiting for elections."""
    _, newest = survey
    runs = {name: take_steps(server_binary, name, free_addresses(HOST, NODES), newest) for name in selected("archive")}
    with ThreadPoolExecutor(AT_ONCE) as pool:
        return dict(zip(runs, pool.map(Progress, runs.values())))


@pytest.mark.parametrize("kind", names.KINDS)
def test_every_released_name_is_offered(kind, survey):
    offered, _ = survey
    assert not names.released()[kind] - offered[kind]


@pytest.mark.parametrize("kind", names.KINDS)
def test_every_offered_name_is_listed(kind, survey):
    offered, _ = survey
    new = sorted(offered[kind] - names.released()[kind])
    assert not new, f"tests/compatibility/run --update adds {' '.join(new)}"


def test_every_earlier_format_version_has_a_fixture(survey):
    _, newest = survey
    assert not [version for version in range(1, newest) if f"cluster-{version}" not in ARCHIVES], "see tests/compatibility/record"


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("archive", ARCHIVES)
def test_archive(archive, step, progress):
    progress[archive].require(step)
