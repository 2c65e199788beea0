"""What one call holds.

A signal handler can raise between any two instructions, also inside a `finally`. So a call notes how to give a thing up before it takes
it, each of these releases may run twice or find its work half done, and `Engine.run` repeats a release that was interrupted.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any


@dataclass(slots=True, eq=False)
class Operation:
    # The call sends nothing while the cluster is known to be down.
    fails_fast: bool = False
    # The call is a write that has not succeeded.
    is_writing: bool = False
    _releases: list[Callable[[], None]] = field(default_factory=list)

    def defer(self, release: Callable[..., None], *arguments: Any) -> None:
        self._releases.append(partial(release, *arguments))

    def release(self) -> None:
        while self._releases:
            self._releases[-1]()
            self._releases.pop()
