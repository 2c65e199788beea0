"""The cluster that a fleet follows, and the writes that others make meanwhile."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from benchmarks.generator import COUNTING_ERRORS, Generator
from benchmarks.setup import Setup
from benchmarks.targets import Nodes, Target, ask
from resp import Connection

NODES = 3
SHARDS = 12
WRITES_PER_SECOND = 2000
WRITTEN_KEYS = 10_000
# What the keys of slotcast-load begin with.
WRITTEN_PREFIX = "key:"
LEAD_IN_S = 0.3
LEAST_PART_OF_RATE = 0.95
MOST_KEYS = 1000


class Deployment(Nodes):
    def __init__(self, stack: ExitStack, setup: Setup) -> None:
        super().__init__(stack, setup.ours, shards=SHARDS, plain=True)
        self.setup = setup
        self.standalone_ports = [self.cluster.standalone_port(node + 1) for node in range(NODES)]
        self.generation = 0
        self.write_rates: list[float] = []

    @contextmanager
    def writing(self, at: Target | None = None) -> Iterator[None]:
        """Single SETs at equal distances, sent to their leaders or to the standalone port `at`. A shortfall becomes a note."""
        with ExitStack() as stack:
            load = {"op": "set", "value": 64, "keys": WRITTEN_KEYS, "rate": WRITES_PER_SECOND, "gated": True}
            generator = Generator(stack, self.setup, at or self, load)
            generator.begin()
            time.sleep(LEAD_IN_S)
            yield
            report = generator.finish(COUNTING_ERRORS)
        self.write_rates.append((report["operations"] - report["errors"]) / report["seconds"])

    def take_notes(self) -> list[str]:
        if short := [rate for rate in self.write_rates if rate < LEAST_PART_OF_RATE * WRITES_PER_SECOND]:
            runs = f"{len(short)} of {len(self.write_rates)} runs"
            self.notes.append(f"{runs} fell short of {WRITES_PER_SECOND} writes a second, down to {min(short):.0f}")
        self.write_rates.clear()
        return super().take_notes()

    def keys_in_every_shard(self, prefix: str, at_least: int) -> list[str]:
        """The first of `prefix`k0, `prefix`k1 and so on. A version begins with the lineage of the key's shard."""
        keys: list[str] = []
        lineages = set()
        for number in range(MOST_KEYS):
            keys.append(f"{prefix}k{number}")
            lineages.add(ask(self.standalone_ports[0], "VERSION", keys[-1]).partition("-")[0])
            if len(keys) >= at_least and len(lineages) == SHARDS:
                return keys
        raise RuntimeError(f"{MOST_KEYS} keys are in only {len(lineages)} of {SHARDS} shards")

    def change(self, keys: list[str]) -> None:
        """Sets the keys to the next `generation`. Every library decodes a bare integer."""
        self.generation += 1
        with Connection(self.standalone_ports[0]) as connection:
            connection.pipeline(("SET", key, self.generation) for key in keys)
