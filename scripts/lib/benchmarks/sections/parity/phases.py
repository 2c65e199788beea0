"""RSS of a full cache while the size of its values changes several times, beside Valkey with `activedefrag yes`."""

import random
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass

from benchmarks.driver import Rows
from benchmarks.report import Row, Spread, markdown
from benchmarks.targets import MIB, Target, info, peak_rss
from resp import encode

from .caches import FRESH_GOAL, KEPT_PART, OVER_FRESH, Scale, fresh_rss, keys_of, rss_of, value
from .router import Routed, Router

VALUE_SIZES = (560, 3000, 200, 10_000)
# The phases share nine minutes. In the tenth the keys that stay in use are still read, but nothing is written.
WRITING_MINUTES = 9
TICKS_A_MINUTE = 240
TICKS_A_ROW = TICKS_A_MINUTE // 2
PHASE_TICKS = WRITING_MINUTES * TICKS_A_MINUTE // len(VALUE_SIZES)
# A key that stays in use is read four times in a phase, so it is never among the least recently used.
READ_EVERY_TICKS = PHASE_TICKS // 4
# The least that a key takes beside its value, so that a phase writes at least maxmemory.
KEY_BYTES = 50
BATCH_BYTES = 32 * 1024
# So many different choices of the keys in a batch that stay in use.
CHOICES = 64
# Stands for a batch's number, which is its keys' hash tag.
ANY_TAG = b"#######"
LATE_PART = 0.05
PEAK = "peak RSS / maxmemory"
PEAK_GOAL = 1.3


def tagged(template: list[bytes], batch: int) -> Routed:
    tag = b"%07d" % batch
    return tag, tag.join(template)


class Phase:
    """Batches of new keys with values of one size, spread evenly over the phase's ticks."""

    def __init__(self, size: int, mib: int) -> None:
        keys = [b"{%s}:%03d:%d" % (ANY_TAG, at, size) for at in range(KEPT_PART * max(1, BATCH_BYTES // size // KEPT_PART))]
        self.batches = mib * MIB // (len(keys) * (size + KEY_BYTES))
        self.write = encode("MSET", *(word for key in keys for word in (key, value(size)))).split(ANY_TAG)
        drawn = random.Random(size)
        self.reads = [encode("TOUCH", *drawn.sample(keys, len(keys) // KEPT_PART)).split(ANY_TAG) for _ in range(CHOICES)]

    def written_before(self, tick: int) -> int:
        return self.batches * min(max(tick, 0), PHASE_TICKS) // PHASE_TICKS

    def requests(self, tick: int) -> Iterator[Routed]:
        """Those of one tick, counted from the phase's start. The reads go on after its end."""
        written = self.written_before(tick)
        for batch in range(written, self.written_before(tick + 1)):
            yield tagged(self.write, batch)
        for batch in range(tick % READ_EVERY_TICKS, written, READ_EVERY_TICKS):
            yield tagged(self.reads[batch % CHOICES], batch)


@dataclass
class Run:
    """What one cache went through. `series` has each process's RSS at every half minute."""

    name: str
    series: list[list[int]]
    peaks: list[int]
    hits: int
    notes: list[str]


def go_through(target: Target, scale: Scale) -> Run:
    """A cache that falls behind gets the same requests later, and still its whole last minute."""
    phases = [Phase(size, scale.mib) for size in VALUE_SIZES]
    tick_s, series = scale.minute_s / TICKS_A_MINUTE, []
    began = due = time.monotonic()
    with closing(Router(target)) as router:
        for tick in range((WRITING_MINUTES + 1) * TICKS_A_MINUTE):
            if tick == WRITING_MINUTES * TICKS_A_MINUTE:
                due = time.monotonic()
            router.execute(request for at, phase in enumerate(phases) for request in phase.requests(tick - at * PHASE_TICKS))
            due += tick_s
            time.sleep(max(0.0, due - time.monotonic()))
            if (tick + 1) % TICKS_A_ROW == 0:
                series.append(rss_of(target))
    seconds, planned = time.monotonic() - began, (WRITING_MINUTES + 1) * scale.minute_s
    if seconds > planned * (1 + LATE_PART):
        target.notes.append(f"{target.name} fell behind its load: {seconds:.0f} s instead of {planned:.0f}")
    hits = int(info(target.port, "stats").get("active_defrag_hits", 0))
    return Run(target.name, series, [peak_rss(pid) for pid in target.pids], hits, target.take_notes())


def row_of(case: str, run: Run, keys: int, fresh: Sequence[int], scale: Scale) -> Row:
    """The ratios are those of the worst node."""
    names = [f"{run.name}, node {node}" for node in range(1, len(fresh) + 1)] if len(fresh) > 1 else [run.name]
    figures = {name: {"peak_rss_mib": peak / MIB, "last_rss_mib": last / MIB, "fresh_rss_mib": new / MIB, "keys": keys}
               for name, peak, last, new in zip(names, run.peaks, run.series[-1], fresh)}
    figures[names[0]]["active_defrag_hits"] = run.hits
    ratios = {PEAK: Spread.of([max(run.peaks) / (scale.mib * MIB)]),
              OVER_FRESH: Spread.of([max(last / new for last, new in zip(run.series[-1], fresh))])}
    return Row(case, figures, ratios, notes=run.notes)


def table(runs: Sequence[Run]) -> str:
    lines = []
    for at, samples in enumerate(zip(*(run.series for run in runs)), 1):
        phase = (at * TICKS_A_ROW - 1) // PHASE_TICKS
        written = f"{VALUE_SIZES[phase]:,} B" if phase < len(VALUE_SIZES) else "none"
        rss = (" / ".join(f"{size / MIB:,.0f}" for size in sample) for sample in samples)
        lines.append([f"{at * TICKS_A_ROW / TICKS_A_MINUTE:g}", written, *rss])
    return markdown(["minute", "values written", *(run.name for run in runs)], lines, 2 + len(runs))


def phases(ours: dict[str, Callable[[ExitStack], Target]], peer: Callable[[ExitStack], Target], scale: Scale) -> Rows:
    """All caches run at the same time: RSS under a paced load hardly depends on what else the machine does."""
    starts = {**ours, "valkey, activedefrag yes": peer}
    with ExitStack() as stack:
        targets = [start(stack) for start in starts.values()]
        with ThreadPoolExecutor(len(targets)) as pool:
            runs = list(pool.map(lambda target: go_through(target, scale), targets))
        held = [keys_of(target) for target in targets]
    for (case, start), run, keys in zip(starts.items(), runs, held):
        row = row_of(case, run, len(keys), fresh_rss(start, keys, scale), scale)
        if case in ours:
            row.further_goals = ((PEAK, "<=", PEAK_GOAL), (OVER_FRESH, "<=", FRESH_GOAL))
        yield row
    print(f"\nRSS in MB at maxmemory {scale.mib}mb, with minutes of {scale.minute_s:g} s:\n\n{table(runs)}\n", flush=True)
