"""The CPU of one request beside another's on the same node, for commands that no peer offers."""

from dataclasses import dataclass

from measure import Load, Sample, sample
from sections import Row, Setup, rows_of
from servers import Server

PIPELINE = 16


@dataclass(frozen=True)
class Request:
    """The load generator replaces each run of # in `text` by random digits."""

    name: str
    text: str
    op: str = "call"

    def words(self, _keys: int, seconds: float) -> list[str | float]:
        return ["--op", "call", "--pipeline", PIPELINE, "--seconds", seconds, "--", *self.text.split()]


@dataclass(frozen=True)
class Pair:
    """`measured` should cost at most `goal` times the CPU of `baseline`."""

    name: str
    measured: Request
    baseline: Request
    goal: float


def compare(setup: Setup, server: Server, pair: Pair) -> Row:
    """One run of each in every round, in alternating order."""
    load, requests = Load(setup.load_binary, [1]), [pair.measured, pair.baseline]
    samples: dict[str, list[Sample]] = {request.name: [] for request in requests}
    for _ in range(setup.rounds):
        for request in requests:
            samples[request.name].append(sample(load, server, request, setup.keys, setup.seconds))
        requests.reverse()
    return rows_of(f"{pair.name} p{PIPELINE}", samples, (f"cpu_us / {pair.baseline.name}", "<=", pair.goal))
