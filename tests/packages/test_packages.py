"""Tests what slotcast is installed from: crates, packages, container files and the Helm chart.

Needs root on Debian, for namespaces and overlays; no package of slotcast is installed on this system. No container engine and no
Kubernetes is asked. tools.py installs the validators, Helm and Compose by micromamba unless they are on the PATH.
"""

import os
import sys
import tempfile
from pathlib import Path

import pytest

import chart
import containers
import libraries
import pod_events
import services
from commands import ROOT, Failure, attempt
from machines import Network
from tools import need

TEST_TIMEOUT_S = 1800
NAMESPACES = ("unshare", "--mount", "--net", "--pid", "--mount-proc", "--fork", "--kill-child")
# By name: the test, which is given a folder, and its tools.
ON_FILES = {
    "crates": (libraries.crates, ()),
    "install": (libraries.install, ()),
    "npm": (libraries.npm, ()),
    "dockerfile": (containers.dockerfile, ("dockerfile-utils",)),
    "chart": (chart.rendering, ("helm", "kubernetes-validate", "yq")),
}
# These are given a network.
ON_MACHINES = {
    "deb": (services.deb, ("ip", "systemd-analyze", "cargo-deb", "dpkg-shlibdeps", "lintian")),
    "tar": (services.tar, ("ip", "systemd-analyze")),
    "tls": (services.tls, ("ip", "systemd-analyze")),
    "image": (containers.image, ("ip",)),
    "compose": (containers.compose, ("ip", "docker-compose")),
    "pods": (chart.pods, ("ip", "helm", "yq")),
    "stale-name": (pod_events.stale_name, ("ip", "helm", "yq")),
    "no-volumes": (pod_events.no_volumes, ("ip", "helm", "yq")),
    "shrinking": (pod_events.shrinking, ("ip", "helm", "yq")),
    "rotation": (pod_events.rotation, ("ip", "helm", "yq")),
}


@pytest.fixture
def folder():
    """Unlike tmp_path, it is removed after each test: a build or a machine's root is large."""
    with tempfile.TemporaryDirectory(prefix="slotcast-packages-") as name:
        yield Path(name)


@pytest.mark.parametrize("name", ON_FILES)
def test_on_files(name, folder):
    check, tools = ON_FILES[name]
    need(*tools)
    check(folder)


@pytest.mark.parametrize("name", ON_MACHINES)
def test_on_machines(name, folder):
    _, tools = ON_MACHINES[name]
    need(*tools)
    environment = os.environ | {"PYTHONPATH": str(ROOT / "scripts/lib")}
    done = attempt(*NAMESPACES, sys.executable, __file__, name, folder, timeout=TEST_TIMEOUT_S, env=environment)
    assert done.returncode == 0, done.stderr


def inside_namespaces(name: str, folder: str) -> None:
    os.umask(0o022)
    network = Network(Path(folder))
    try:
        ON_MACHINES[name][0](network)
    except (Failure, TimeoutError) as failure:
        sys.exit(f"{failure}{network.logs()}")


if __name__ == "__main__":
    inside_namespaces(*sys.argv[1:])
