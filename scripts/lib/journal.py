"""What a single node's append-only log costs beside Valkey's: a section of scripts/bench."""

import contextlib
from collections.abc import Iterator

from measure import Case, Load, interleaved
from sections import FSYNCS, Row, Setup, rows_of
from servers import Server
from valkey import beside_valkey

PIPELINES = (1, 16)
EVERYSEC_GOAL = 0.9


def appendonly(setup: Setup) -> Iterator[Row]:
    """SET on one node with appendonly yes: servers on core 0, load generator on core 1."""
    load = Load(setup.load_binary, [1])
    for fsync in FSYNCS:
        named = {f"{case.name} {fsync}": case for case in (Case("set", 64, pipeline) for pipeline in PIPELINES)}
        cases = {name: case for name, case in named.items() if setup.wanted("appendonly", name)}  # type: ignore[operator]
        if not cases:
            continue
        with contextlib.ExitStack() as stack:
            flags = ["--appendonly", "yes", "--appendfsync", fsync]
            servers = [stack.enter_context(Server(kind, [0], extra=flags)) for kind in beside_valkey(setup)]
            for name, case in cases.items():
                goal = (f"throughput / {servers[1].name}", ">=", EVERYSEC_GOAL) if fsync == "everysec" else None
                yield rows_of(name, interleaved(load, servers, case, setup.keys, setup.seconds, setup.rounds), goal)
