"""The fault campaign: a cache for threads and one for asyncio, with default options, on three shards.

  scripts/pytest clients/python/tests/faults [--long] [--seed N]

A fault fails on any of these findings:
  stale        a value that was replaced more than max_staleness before the read began
  back         a value older than one that the same cache had already returned or written
  failed       a read that raised, although a majority could be reached
  reloaded     an unchanged key that the cache has dropped
  unconfirmed  a hit although there has been no quorum for max_staleness
A control runs the same check on caches that lack a rule, and fails unless the check finds that.
The seed chooses the nodes, and the order of --long.
"""

import random
from contextlib import closing

import pytest
from controls import CONTROLS, NO_BOUND
from scenarios import LONG_ROUND, OUTAGES, ROUND
from trial import Trial

from clusters import SlotcastCluster

# Each fault lasts until it has had its share of them.
READS_PER_ROUND = 100_000
LONG_ROUNDS = 2
# A little less than the keys that are read, so that eviction never ends.
FULL_CACHE_ENTRIES = 140


def pytest_generate_tests(metafunc):
    options = metafunc.config.option
    if metafunc.cls is TestCacheWithRoom:
        faults = ROUND
        if options.long:
            faults = LONG_ROUND * LONG_ROUNDS
            random.Random(options.seed).shuffle(faults)
        metafunc.parametrize("fault", faults)


@pytest.fixture(scope="module")
def cluster():
    with SlotcastCluster(plain=True, own_session=True) as cluster:
        cluster.wait_all_home()
        yield cluster


@pytest.fixture(scope="class")
def trial(request, cluster, options):
    """The same caches live through all faults of a class."""
    limits = {"max_entries": FULL_CACHE_ENTRIES} if request.cls.is_full else {}
    with closing(Trial(cluster, options.seed, **limits)) as trial:
        yield trial


def describe(tallies):
    lines = []
    for kind, tally in tallies.items():
        findings = "".join(f"; {count} {finding}, such as {tally.examples[finding]}" for finding, count in tally.findings.items())
        lines.append(f"{kind}: {tally.reads:,} reads, at most {tally.greatest_age:.2f} s out of date{findings}")
    return "\n".join(lines)


class TestCacheWithRoom:
    is_full = False

    def test_fault(self, trial, fault):
        tallies = trial.run(fault, READS_PER_ROUND / len(ROUND))
        print(describe(tallies))
        allowed = {"failed"} if fault in OUTAGES else set()
        assert all(tally.findings.keys() <= allowed for tally in tallies.values()), describe(tallies)
        for application in trial.applications:
            assert bool(application.cache.stats().evictions) == self.is_full, "only a full cache evicts, and it must"


@pytest.mark.long
@pytest.mark.parametrize("fault", ROUND)
class TestFullCache(TestCacheWithRoom):
    is_full = True


@pytest.mark.parametrize(
    "control", [pytest.param(control, id=control.rule, marks=() if control is NO_BOUND else pytest.mark.long) for control in CONTROLS]
)
def test_the_check_fails_without(control, cluster, options):
    with closing(Trial(cluster, options.seed)) as trial:
        for application in trial.applications:
            control.remove_from(application.cache)
        tallies = trial.run(control.fault, reads=0)
    assert all(tally.findings[control.finding] for tally in tallies.values()), describe(tallies)
