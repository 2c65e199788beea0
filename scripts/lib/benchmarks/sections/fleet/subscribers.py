"""Adds replayed subscribers to real Django workers."""

import pickle
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

from benchmarks.sections.fleet.deployment import Deployment
from benchmarks.sections.fleet.scripts import Script
from benchmarks.sections.fleet.workers import HERE, Program
from clusters import ROOT


def as_map(pairs: list[Any]) -> dict[str, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def followed_nodes(deployment: Deployment) -> list[int]:
    """For each Python cache that is connected, the node that it follows, from 0."""
    addresses = [f"{server.host}:{server.port}" for server in deployment.servers]
    caches = map(as_map, as_map(deployment.call("INVALIDATIONS", "CACHES"))["caches"])
    nodes = [addresses.index(as_map(cache["connections"][0])["node"]) for cache in caches if cache["language"] == "python"]
    if len(nodes) < deployment.setup.options.workers:
        raise RuntimeError(f"only {len(nodes)} of {deployment.setup.options.workers} workers follow a node")
    return nodes


def start_replayer(stack: ExitStack, deployment: Deployment, scripts: Sequence[Script], nodes: Sequence[int]) -> Program:
    """Makes up the difference between --workers and --subscribers, with subscribers that begin at `nodes` in turn."""
    options = deployment.setup.options
    subscribers = [(scripts[number % len(scripts)], nodes[number % len(nodes)]) for number in range(options.subscribers - options.workers)]
    with tempfile.NamedTemporaryFile() as plan:
        pickle.dump((deployment.standalone_ports, subscribers), plan)
        plan.flush()
        words = ["env", f"PYTHONPATH={ROOT}/scripts/lib", sys.executable, HERE / "replayer.py", plan.name]
        replayer = Program(stack, "the replayer", words)
        replayer.wait_ready()
    return replayer
