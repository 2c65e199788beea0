"""The loads, the deployments that they run on, and the goals."""

from dataclasses import dataclass, replace

from benchmarks.generator import Load
from benchmarks.setup import Setup

CACHE_MIB = 600
# At so many --keys, the cache and the loads' key counts have their full size.
FULL_SCALE_KEYS = 1_000_000


@dataclass(frozen=True)
class Workload:
    """With `is_stock`, valkey-benchmark or redis-benchmark sends the SETs instead."""

    name: str
    value: int
    keys: int
    op: str
    pipeline: int = 1
    rate: int | None = None
    is_stock: bool = False

    def load(self, keys: int) -> Load:
        return {"op": self.op, "value": self.value, "pipeline": self.pipeline, "rate": self.rate, "keys": keys}


@dataclass(frozen=True)
class Deployment:
    """`program` is slotcast, earlier or valkey."""

    program: str
    variant: str = ""
    flags: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return f"{self.program}, {self.variant}" if self.variant else self.program

    @property
    def earlier(self) -> Deployment:
        """The same settings on the binary that --earlier names."""
        return replace(self, program="earlier")


DEFAULT = Deployment("slotcast")
EARLY = Deployment("slotcast", "early fills", ("--fill-ack", "leader"))
MEMORY = Deployment("slotcast", "memory, early fills", ("--durability", "memory", *EARLY.flags))
VALKEY = Deployment("valkey")
VALKEY_FILES = Deployment("valkey", "files", ("--appendonly", "yes"))

SET_64 = Workload("set-64", 64, 2_000_000, "set")
ASIDE_1K = Workload("aside-1k", 1024, 5_000_000, "zipf")
SET_1K = Workload("set-1k", 1024, 5_000_000, "set")
SET_1K_P16 = Workload("set-1k-p16", 1024, 5_000_000, "set", pipeline=16)
ASIDE_32K = Workload("aside-32k", 32768, 200_000, "zipf")
PACED_4K = Workload("paced-4k", 4096, 1_500_000, "set", rate=8000)
GET_64 = Workload("get-64", 64, 2_000_000, "get")
STOCK_SET_1K = replace(SET_1K, name="confirm", is_stock=True)


@dataclass(frozen=True)
class Case:
    """One row: `figure` of `ours` over that of `peer` is to reach `goal`. `--only` takes its name, or its `group`."""

    name: str
    workload: Workload
    goal: tuple[str, float]
    ours: Deployment = DEFAULT
    peer: Deployment = VALKEY
    figure: str = "per_second"
    group: str = ""

    def deployments(self, has_earlier: bool) -> list[Deployment]:
        """Those that have to run for it."""
        valkey = [VALKEY] if self.figure != "restart_s" else []
        earlier = [self.ours.earlier] if has_earlier and not self.workload.is_stock else []
        return [self.ours, *earlier, *(valkey if self.peer.program == "earlier" else [self.peer])]


CASES = [
    Case("set-64", SET_64, (">=", 0.85)),
    Case("aside-1k", ASIDE_1K, (">=", 0.9)),
    Case("aside-1k-early", ASIDE_1K, (">=", 1.0), EARLY, group="early"),
    Case("set-1k", SET_1K, (">=", 0.65)),
    Case("set-1k-early", SET_1K, (">=", 0.9), EARLY, group="early"),
    Case("set-1k-p16", SET_1K_P16, (">=", 1.1)),
    Case("aside-32k", ASIDE_32K, (">=", 0.65)),
    *(Case(f"{load.name}-memory", load, (">=", 1.0), MEMORY) for load in (ASIDE_1K, ASIDE_32K)),
    *(Case(f"{load.name}-files", load, (">=", 1.25), peer=VALKEY_FILES, group="files") for load in (ASIDE_1K, SET_1K, ASIDE_32K)),
    Case("paced-4k", PACED_4K, ("<=", 4.0), figure="p99_us"),
    Case("get-64", GET_64, (">=", 1.0)),
    *(Case(f"{load.name}-rss", load, ("<=", 1.0), peer=DEFAULT.earlier, figure="peak_rss_mib", group="rss")
      for load in (SET_64, ASIDE_1K, SET_1K, SET_1K_P16, ASIDE_32K)),
    *(Case(f"{load.name}-restart", load, ("<=", 1.5), peer=DEFAULT.earlier, figure="restart_s", group="restart")
      for load in (SET_64, SET_1K, ASIDE_32K)),
    Case("confirm", STOCK_SET_1K, (">=", 0.65)),
]


def scaled(setup: Setup, amount: int) -> int:
    """A size or a count of the method, in proportion to --keys."""
    return max(amount * setup.keys // FULL_SCALE_KEYS, 1)
