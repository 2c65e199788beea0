"""Compares the Sentinel port with a Sentinel of Redis 8, and a follower's ports with a replica in a Redis 8 cluster.

Each scenario runs on both. A difference fails unless the manual lists it. A listed one fails if the scenarios show that it is gone.
"""

import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache, partial

import pytest

import replica
import sentinel
from deployments import Deployment, Nodes, RedisSentinels, RedisShard
from probe import Observations
from suites import ROOT

pytestmark = pytest.mark.xdist_group("differences")

# The tables of differences, by page and heading.
OF_SENTINELS = ("docs/reference/sentinel.md", "## Differences from a Redis Sentinel")
OF_REPLICAS = ("docs/reference/differences.md", "### Replicas")
OF_FOLLOWERS = ("docs/reference/differences.md", "#### Only at a follower's own port")

Scenario = Callable[[Deployment], Observations]


@dataclass(eq=False)
class Port:
    name: str
    redis: Callable[[], Deployment]
    slotcast: Callable[[], Deployment]
    tables: list[tuple[str, str]]
    scenarios: dict[str, Scenario]
    in_gate: set[str]


AT_SENTINELS = {
    "commands": sentinel.commands,
    "master's death": sentinel.loss_of_master("death"),
    "master's stop": sentinel.loss_of_master("stop"),
    "replica's death": sentinel.loss_of_replica("death"),
    "replica's stop": sentinel.loss_of_replica("stop"),
    "ordered failover": sentinel.ordered_failover,
    "cut-off master": sentinel.partition("master"),
    "cut-off replica": sentinel.partition("replica"),
}
AT_REPLICAS = {
    "commands": replica.commands,
    "master's death": replica.loss_of_master("death"),
    "master's stop": replica.loss_of_master("stop"),
    "start and partition": replica.start_and_partition,
}
SENTINEL_GATE = {"commands", "master's death", "cut-off master", "cut-off replica"}
PORTS = [
    Port("Sentinel", RedisSentinels, partial(Nodes, sentinels=True), [OF_SENTINELS], AT_SENTINELS, SENTINEL_GATE),
    Port("Sentinel, three shards", RedisSentinels, partial(Nodes, 3, sentinels=True), [OF_SENTINELS], AT_SENTINELS, set()),
    Port("replica port", RedisShard, Nodes, [OF_REPLICAS], AT_REPLICAS, {"commands"}),
    Port("follower", RedisShard, partial(Nodes, replica_ports=False), [OF_REPLICAS, OF_FOLLOWERS], AT_REPLICAS, {"master's death"}),
]


def listed(page: str, heading: str) -> list[str]:
    """The subjects in the first column of a table. Words behind the last name of a cell apply to all its names."""
    section = (ROOT / page).read_text().partition(f"\n{heading}\n")[2].partition("\n#")[0]
    subjects = []
    for cell in re.findall(r"^\| (`.*?) \| \S", section, re.MULTILINE):
        condition = cell.rpartition("`")[2]
        subjects += [name + condition for name in re.findall("`(.*?)`", cell)]
    return subjects


def covers(pattern: str, subject: str) -> bool:
    return fnmatchcase(subject, pattern) or fnmatchcase(re.sub(" with(out)? READONLY$", "", subject), pattern)


def observe(scenario: Scenario, start: Callable[[], Deployment]) -> Observations:
    with closing(start()) as deployment:
        return scenario(deployment)


def differences(redis: Observations, slotcast: Observations) -> dict[str, str]:
    """One example for each subject."""
    return {
        key[0]: f"Redis {redis.get(key)!s:.140}, slotcast {slotcast.get(key)!s:.140} ({key[1]:.80})"
        for key in sorted(redis | slotcast)
        if redis.get(key) != slotcast.get(key)
    }


@cache
def on_both(port: Port, name: str) -> list[Observations]:
    replica.requests()  # Before the threads, which would each start a Redis for it.
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(partial(observe, port.scenarios[name]), (port.redis, port.slotcast)))


def patterns_of(port: Port) -> list[str]:
    return [pattern for table in port.tables for pattern in listed(*table)]


SCENARIOS = [
    pytest.param(port, name, id=f"{port.name}: {name}", marks=() if name in port.in_gate else pytest.mark.long)
    for port in PORTS
    for name in port.scenarios
]


@pytest.mark.parametrize(("port", "name"), SCENARIOS)
def test_differences_are_listed(port, name):
    patterns = patterns_of(port)
    found = differences(*on_both(port, name))
    unlisted = [f"{subject}: {how}" for subject, how in found.items() if not any(covers(pattern, subject) for pattern in patterns)]
    assert not unlisted, "\n".join(unlisted)


@pytest.mark.parametrize("port", [pytest.param(port, id=port.name, marks=() if port.in_gate else pytest.mark.long) for port in PORTS])
def test_what_is_listed_differs(port, options):
    pairs = [on_both(port, name) for name in port.scenarios if options.long or name in port.in_gate]
    differing = {subject for pair in pairs for subject in differences(*pair)}
    outdated = [pattern for pattern in patterns_of(port) if not any(covers(pattern, subject) for subject in differing)]
    if not options.long:
        compared = {subject for redis, slotcast in pairs for subject, _ in redis | slotcast}
        outdated = [pattern for pattern in outdated if any(covers(pattern, subject) for subject in compared)]
    assert not outdated
