"""Whether near caches hide their hits from eviction: loads from the source with them in front, over those without."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import product

from benchmarks.driver import Rows
from benchmarks.near_programs import LIBRARIES, near_program, run_program
from benchmarks.report import Row, Spread
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Single, Target, info, limited

from .loads import POLICIES
from .misses import MAXMEMORY_MIB, VALUE
from .replay import Replayed, batches_of, replay
from .traces import Trace, synthetic_trace

# By the number of caches: one that has room for all keys of the cluster, or three that take turns and have room for half each.
ENTRIES = {1: 10_000, 3: 1_000}
OVER_PLAIN = "loads / without near caches"


def touches(port: int) -> int:
    return int(info(port, "commandstats").get("cmdstat_touch", "calls=0").split(",")[0].removeprefix("calls="))


def measured(case: str, trace: Trace, start: Callable[[ExitStack], Target], library: str, caches: int, plain: Replayed) -> Row:
    command, lines = near_program(library, "replay"), b"\n".join(map(b" ".join, batches_of(trace)))
    with ExitStack() as stack:
        target = start(stack)
        found = run_program(command, target.port, lines, caches=caches, entries=ENTRIES[caches], value=VALUE, cluster=int(target.clustered))
        found |= {"reported": sum(map(touches, target.ports)), "keys": target.keys()}
        notes = [] if target.counted("evicted_keys") else ["nothing was evicted: the trace has too few keys"]
    figures = {"with near caches": found, "without": {"loads": plain.misses, "keys": plain.keys}}
    return Row(f"{case}, {trace.name}", figures, {OVER_PLAIN: Spread.of([found["loads"] / plain.misses])}, (OVER_PLAIN, "<=", 1.0), notes)


def near(setup: Setup) -> Rows:
    for (name, policy), is_single in product(POLICIES.items(), (False, True)):
        family = "near-single" if is_single else "near"
        cases = [(case, library, caches) for library, caches in product(LIBRARIES, ENTRIES)
                 if setup.wants(case := f"{family}-{library}-{name}-{caches}")]
        if not cases:
            continue
        flags = limited(MAXMEMORY_MIB, policy)
        start = partial(Single, kind=setup.ours, flags=flags) if is_single else partial(Nodes, kind=setup.ours, flags=flags)
        for trace in setup.options.trace or [synthetic_trace()]:
            with ExitStack() as stack:
                plain = replay(start(stack), trace, VALUE)
            for case, library, caches in cases:
                yield measured(case, trace, start, library, caches, plain)
