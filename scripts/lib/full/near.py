"""Whether near caches hide their hits from eviction: loads from the source with them in front, over those without."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product

from measure import Spread
from near_programs import LIBRARIES, program, run
from sections import Row, Setup
from targets import Nodes, Single, Target, info, limited

from .cases import POLICIES, is_wanted
from .misses import MAXMEMORY_MIB, VALUE
from .replay import Replayed, batches_of, replay
from .traces import Trace, synthetic_trace

# By the number of caches: one that has room for all keys of the cluster, or three that take turns and have room for half each.
ENTRIES = {1: 10_000, 3: 1_000}
OVER_PLAIN = "loads / without near caches"


def touches(port: int) -> int:
    return int(info(port, "commandstats").get("cmdstat_touch", "calls=0").split(",")[0].removeprefix("calls="))


def measured(case: str, trace: Trace, start: Callable[[ExitStack], Target], library: str, caches: int, plain: Replayed) -> Row:
    command, lines = program(library, "replay"), b"\n".join(map(b" ".join, batches_of(trace)))
    with ExitStack() as stack:
        target = start(stack)
        found = run(command, target.port, lines, caches=caches, entries=ENTRIES[caches], value=VALUE, cluster=int(target.clustered))
        found |= {"reported": sum(map(touches, target.ports)), "keys": target.keys()}
        notes = [] if target.counted("evicted_keys") else ["nothing was evicted: the trace has too few keys"]
    figures = {"with near caches": found, "without": {"loads": plain.misses, "keys": plain.keys}}
    return Row(f"{case}, {trace.name}", figures, {OVER_PLAIN: Spread.of([found["loads"] / plain.misses])}, (OVER_PLAIN, "<=", 1.0), notes)


def near(setup: Setup, traces: Sequence[Trace]) -> Iterator[Row]:
    for (name, policy), is_single in product(POLICIES.items(), (False, True)):
        family = "near-single" if is_single else "near"
        cases = [(case, library, caches) for library, caches in product(LIBRARIES, ENTRIES)
                 if is_wanted(setup, case := f"{family}-{library}-{name}-{caches}")]
        if not cases:
            continue
        flags = limited(MAXMEMORY_MIB, policy)
        start = partial(Single, kind=setup.kinds[0], flags=flags) if is_single else partial(Nodes, flags=flags)
        for trace in traces or [synthetic_trace()]:
            with ExitStack() as stack:
                plain = replay(start(stack), trace, VALUE)
            for case, library, caches in cases:
                yield measured(case, trace, start, library, caches, plain)
