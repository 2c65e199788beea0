"""What defragmentation costs: a reader's latency while gaps are closed, and CPU where there are none."""

import statistics
import time
from contextlib import ExitStack

from benchmarks.driver import take_turns
from benchmarks.generator import EVICTING, Generator, fill
from benchmarks.report import Row, Spread, medians, ratio
from benchmarks.sections.full.loads import SEEDS
from benchmarks.setup import Setup
from benchmarks.targets import Single, Target, info, limited
from waiting import wait_until

from .caches import Scale, set_request
from .losses import KEYS_A_MIB, key_names, with_fates
from .pipeline import send_to_all

READ_KEYS = 10_000
READS_A_SECOND = 5000
POLL_S = 0.05
SLOWED = "p99_us / activedefrag no"
SLOWED_GOAL = 2.0
# Of the keys that nearly fill the cache: enough to make it evict.
OVERFILL = 1.25


def is_defragmenting(target: Target) -> bool:
    return info(target.port, "memory").get("active_defrag_running", "0") != "0"


def read(setup: Setup, target: Target, setting: str, scale: Scale) -> dict[str, float] | None:
    """Reads for --seconds; with "yes" only while gaps are being closed. None if that does not begin within a minute."""
    with ExitStack() as stack:
        reader = Generator(stack, setup, target, {"op": "get", "keys": READ_KEYS, "rate": READS_A_SECOND, "gated": True, "seed": next(SEEDS)})
        target.tell("CONFIG", "SET", "activedefrag", setting)
        try:
            wait_until("the setting has taken effect", lambda: is_defragmenting(target) == (setting == "yes"), scale.minute_s)
        except TimeoutError:
            return None
        reader.begin()
        end = time.monotonic() + setup.seconds
        while True:
            time.sleep(POLL_S)
            if is_defragmenting(target) != (setting == "yes") or time.monotonic() > end:
                break
        report = reader.finish(EVICTING)
    return {figure: report[figure] for figure in ("p50_us", "p99_us", "p999_us", "seconds")}


def reader(setup: Setup, scale: Scale) -> Row:
    """Each round makes its gaps in a new server, by deleting most keys."""
    samples: dict[str, list[dict[str, float]]] = {"no": [], "yes": []}
    for _ in range(setup.rounds):
        with ExitStack() as stack:
            target = Single(stack, setup.ours, [*limited(scale.mib), "--activedefrag", "no"])
            send_to_all([target.port], (set_request(key) for key, _ in with_fates(scale)))
            send_to_all([target.port], (b"*2\r\n$3\r\nDEL\r\n$%d\r\n%s\r\n" % (len(key), key)
                                        for key, stays in with_fates(scale) if not stays))
            fill(setup, target, READ_KEYS)
            target.settle()
            for setting, rounds in samples.items():
                if not (figures := read(setup, target, setting, scale)):
                    return Row("reader", {}, {}, notes=[f"not measured: active_defrag_running does not follow activedefrag {setting}"])
                rounds.append(figures)
    return Row("reader", {f"activedefrag {setting}": medians(rounds, rounds[0]) for setting, rounds in samples.items()},
               {SLOWED: ratio(samples["yes"], samples["no"], "p99_us")}, (SLOWED, "<=", SLOWED_GOAL))


def gapless(setup: Setup, scale: Scale) -> Row:
    """One server, with the setting changing in turns."""
    def cpu_ms_a_second(setting: str, _round: int) -> float:
        target.tell("CONFIG", "SET", "activedefrag", setting)
        return 1000 * target.cores_used(setup.seconds)

    with ExitStack() as stack:
        target = Single(stack, setup.ours, limited(scale.mib))
        send_to_all([target.port], map(set_request, key_names(int(OVERFILL * scale.mib * KEYS_A_MIB))))
        target.settle()
        samples = take_turns(setup.rounds, ("yes", "no"), cpu_ms_a_second, rotates=False)
        hits = int(info(target.port, "stats").get("active_defrag_hits", 0))
    # The mean, because a median would hide work that comes seldom.
    figures = {f"activedefrag {setting}": {"cpu_ms_a_second": statistics.mean(rounds)} for setting, rounds in samples.items()}
    figures["activedefrag yes"]["active_defrag_hits"] = hits
    return Row("gapless", figures, {"CPU / activedefrag no": Spread.of([yes / no for yes, no in zip(*samples.values())])})
