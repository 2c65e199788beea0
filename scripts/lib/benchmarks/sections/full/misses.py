"""Whether a policy keeps the right keys: its misses on a trace over those of an exact LRU."""

from contextlib import ExitStack

from benchmarks.driver import Rows
from benchmarks.report import Row, Spread
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Single, limited

from .loads import POLICIES, refusal
from .replay import Replayed, replay
from .traces import Trace, synthetic_trace

MAXMEMORY_MIB, VALUE = 8, 4000
# Valkey refuses writes at 8mb. With these it holds about 3,000 keys, beside our 2,000.
PEER_MAXMEMORY_MIB, PEER_VALUE = 24, 8000
PEER_POLICIES = ("allkeys-lru", "allkeys-lfu")
OVER_LRU = "misses / exact LRU"
GOALS = {"lru": 1.03, "adaptive": 0.96}
CASES = {f"trace-{shape}-{policy}": (shape, policy) for shape in ("single", "cluster") for policy in GOALS}


def figures_of(replayed: Replayed) -> dict[str, float]:
    return {"misses": replayed.misses, "of_exact_lru": replayed.lru_misses, "keys": replayed.keys}


def replay_on_peer(setup: Setup, trace: Trace) -> dict[str, Replayed]:
    kind, results = setup.valkey(), {}
    for policy in PEER_POLICIES:
        with ExitStack() as stack:
            results[f"{kind.name}, {policy}"] = replay(Single(stack, kind, limited(PEER_MAXMEMORY_MIB, policy)), trace, PEER_VALUE)
    return results


def measured(setup: Setup, case: str, trace: Trace, shape: str, policy: str, peers: dict[str, Replayed]) -> Row:
    with ExitStack() as stack:
        flags = limited(MAXMEMORY_MIB, POLICIES[policy])
        target = Nodes(stack, setup.ours, flags) if shape == "cluster" else Single(stack, setup.ours, flags)
        ours = replay(target, trace, VALUE)
        notes = [] if target.counted("evicted_keys") else ["nothing was evicted: the trace has too few keys to tell policies apart"]
    figures = {name: figures_of(replayed) for name, replayed in ({target.name: ours} | peers).items()}
    ratios = {OVER_LRU: Spread.of([ours.over_lru])}
    ratios |= {f"the same, {name}": Spread.of([theirs.over_lru]) for name, theirs in peers.items()}
    row = Row(f"{case}, {trace.name}", figures, ratios, (OVER_LRU, "<=", GOALS[policy]), notes)
    if policy == "adaptive":
        # Each over its own LRU, since they do not hold the same number of keys.
        name = f"ours / {setup.valkey().name}'s better policy"
        ratios[name] = Spread.of([ours.over_lru / min(theirs.over_lru for theirs in peers.values())])
        row.further_goals = ((name, "<=", 1.0),)
    return row


def misses(setup: Setup) -> Rows:
    cases = []
    for case, (shape, policy) in setup.wanted(CASES).items():
        if refused := refusal(setup, case, POLICIES[policy]):
            yield refused
        else:
            cases.append((case, shape, policy))
    if not cases:
        return
    for trace in setup.options.trace or [synthetic_trace()]:
        peers = replay_on_peer(setup, trace)
        for case, shape, policy in cases:
            yield measured(setup, case, trace, shape, policy, peers)
