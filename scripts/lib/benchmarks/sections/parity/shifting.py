"""Whether RSS follows a full cache's data when that changes: the section `shifting`."""

from collections.abc import Callable
from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import NOT_INSTALLED
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Target, limited

from .caches import Scale, single
from .defrag_cost import gapless, reader
from .losses import LOSSES, losses
from .phases import phases


def shifting(setup: Setup) -> Rows:
    """RSS of a full cache (allkeys-lru) whose values change their size or go, and what closing the gaps costs."""
    scale = Scale.of(setup)
    layouts: dict[str, Callable[[ExitStack], Target]] = {
        "one-node": lambda stack: single(stack, setup.ours, scale.mib),
        "three-nodes": lambda stack: Nodes(stack, setup.ours, limited(scale.mib)),
    }
    if ours := setup.wanted(layouts):
        if valkey := setup.valkey_with_jemalloc():
            yield from phases(ours, lambda stack: single(stack, valkey, scale.mib), scale)
        else:
            yield NOT_INSTALLED
    if cases := list(setup.wanted(LOSSES)):
        yield from losses(cases, setup.ours, scale)
    for measure in setup.wanted({"reader": reader, "gapless": gapless}).values():
        yield measure(setup, scale)
