"""What the command line asks for, and the programs that this takes."""

import subprocess
from argparse import Namespace
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from benchmarks.delay import Delay
from clusters import ROOT, TARGET
from conda_servers import REDIS_8, VALKEY_9, install_server
from valkey import find_valkey


@cache
def build(package: str, example: str = "") -> Path:
    subprocess.run(["cargo", "build", "--release", "--quiet", "-p", package, *(["--example", example] if example else [])], cwd=ROOT, check=True)
    return TARGET / "release" / (f"examples/{example}" if example else package)


@dataclass(frozen=True)
class Kind:
    """A server program: slotcast, or a peer that takes redis-server's flags."""

    name: str
    binary: Path | str
    is_peer: bool = True

    def flags(self, threads: int = 1) -> list[object]:
        """Those of a cache that writes no files, with so many network threads."""
        reads = ["--io-threads-do-reads", "yes"] if threads > 1 else []
        return ["--save", "", "--io-threads", threads, *(["--appendonly", "no", *reads] if self.is_peer else [])]


@dataclass(frozen=True)
class Setup:
    """`kinds` are slotcast, Redis and any --peer. `words` are those of --only that name no section, and `options` all flags."""

    kinds: list[Kind]
    load_binary: Path
    keys: int
    seconds: float
    rounds: int = 1
    words: Sequence[str] = ()
    options: Namespace = field(default_factory=Namespace)
    # A case a-b-c is then also b and a-b. As words of their own, "single" and "cluster" would choose the sections of those names.
    hyphenated: bool = False

    def wants(self, case: str) -> bool:
        """Whether --only has a word of this name, or several in a row, or names no case at all."""
        if self.options.quick and "1024B" in case:
            return False
        if self.hyphenated:
            parts = case.split("-")
            case = " ".join(parts + ["-".join(parts[:count]) for count in range(2, len(parts) + 1)])
        return not self.words or any(word in (case.lower() if " " in word else case.lower().split()) for word in self.words)

    def wanted[T](self, cases: Mapping[str, T]) -> dict[str, T]:
        return {name: case for name, case in cases.items() if self.wants(name)}

    @property
    def ours(self) -> Kind:
        return self.kinds[0]

    @property
    def builds(self) -> list[Kind]:
        """Ours, and the one that --earlier names."""
        return [self.ours, Kind("earlier", self.options.earlier, is_peer=False)] if self.options.earlier else [self.ours]

    def valkey(self) -> Kind:
        """Redis stands in if Valkey cannot be installed."""
        binary = self.options.valkey or find_valkey()
        return Kind("valkey", binary) if binary else self.kinds[1]

    def valkey_with_jemalloc(self) -> Kind | None:
        return Kind("valkey", self.options.valkey or VALKEY_9) if self.options.valkey or install_server(VALKEY_9) else None

    def redis_8(self) -> Kind | None:
        return Kind("redis 8", REDIS_8) if install_server(REDIS_8) else None

    def delay(self, ms: float) -> Delay:
        return Delay((self.options.delay or build("slotcast-load", "delay")).resolve(), ms)
