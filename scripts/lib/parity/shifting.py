"""Whether RSS follows a full cache's data when that changes: the section `shifting`."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import cast

from sections import Row, Setup
from targets import Nodes, Target, limited

from .caches import Scale, single
from .defrag_cost import gapless, reader
from .losses import LOSSES, losses
from .peers import not_installed, valkey_9
from .phases import phases


def shifting(setup: Setup) -> Iterator[Row]:
    """RSS of a full cache (allkeys-lru) whose values change their size or go, and what closing the gaps costs."""
    scale, wanted = Scale.of(setup), cast(Callable[[str, str], bool], setup.wanted)
    layouts: dict[str, Callable[[ExitStack], Target]] = {
        "one-node": lambda stack: single(stack, setup.kinds[0], scale.mib),
        "three-nodes": lambda stack: Nodes(stack, limited(scale.mib)),
    }
    if ours := {case: start for case, start in layouts.items() if wanted("shifting", case)}:
        if valkey := valkey_9(setup):
            yield from phases(ours, lambda stack: single(stack, valkey, scale.mib), scale)
        else:
            yield not_installed()
    if cases := [case for case in LOSSES if wanted("shifting", case)]:
        yield from losses(cases, setup.kinds[0], scale)
    if wanted("shifting", "reader"):
        yield reader(setup, scale)
    if wanted("shifting", "gapless"):
        yield gapless(setup, scale)
