"""Whether a new leader knows which keys are hot: the misses after a failover over those before."""

from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import Row, Sample, Spread
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, limited

from .loads import POLICIES, lookups, miss_rate, refusal, send_seeded, turn_over

# Small enough to turn over within a window at a rate that two nodes take with ease.
MAXMEMORY_MIB = 64
WINDOW = 20  # seconds for each that a round takes: a minute, without --quick
PIECES = 6
PROBING_LOOKUPS = 100_000
AFTER = "misses after / before"
GOAL = 1.1


def measured(setup: Setup, case: str, policy: str) -> Row:
    load, seconds = lookups(MAXMEMORY_MIB), WINDOW * setup.seconds
    with ExitStack() as stack:
        nodes = Nodes(stack, setup.ours, limited(MAXMEMORY_MIB, policy))
        turn_over(setup, nodes, MAXMEMORY_MIB, load)
        # The cache turns over once a window. Much slower, and a leader that knows nothing would evict too little for that to
        # show; much faster, and it would have learnt all again early in the window.
        missing = miss_rate([send_seeded(setup, nodes, load | {"operations": PROBING_LOOKUPS})])
        rate = round(nodes.keys() / missing / seconds)

        def paced(pieces: int) -> list[Sample]:
            return [send_seeded(setup, nodes, load | {"rate": rate, "seconds": seconds / PIECES}) for _ in range(pieces)]

        # What a policy learnt at full speed is not what it learns at this rate, if its clock is the wall's.
        paced(PIECES // 2)
        before = paced(PIECES)
        held = nodes.keys()
        nodes.lose_a_node()
        after = paced(PIECES)
        windows = {"before": (before, held), "after": (after, nodes.keys())}
    figures = {f"{seconds:g} s {name}": {"misses_percent": 100 * miss_rate(reports), "keys": keys,
                                         "lookups_a_second": sum(report["operations"] for report in reports) / seconds}
               for name, (reports, keys) in windows.items()}
    ratios = {AFTER: Spread.of([miss_rate(after) / miss_rate(before)]),
              f"the same, in pieces of {seconds / PIECES:.2g} s": Spread.of([miss_rate([piece]) / miss_rate(before) for piece in after])}
    is_slow = any(window["lookups_a_second"] < 0.9 * rate for window in figures.values())
    return Row(case, figures, ratios, (AFTER, "<=", GOAL), [f"it did not keep up with {rate:,} lookups a second"] if is_slow else [])


def failover(setup: Setup) -> Rows:
    for case, policy in setup.wanted({f"failover-{name}": policy for name, policy in POLICIES.items()}).items():
        yield refusal(setup, case, policy) or measured(setup, case, policy)
