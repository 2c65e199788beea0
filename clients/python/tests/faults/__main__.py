"""The fault campaign: a cache for threads and one for asyncio, with default options, on three shards.

  clients/python/tests/run python clients/python/tests/faults [--long]

A fault fails on any of these findings:
  stale        a value that was replaced more than max_staleness before the read began
  back         a value older than one that the same cache had already returned or written
  failed       a read that raised, although a majority could be reached
  reloaded     an unchanged key that the cache has dropped
  unconfirmed  a hit although there has been no quorum for max_staleness
A control runs the same check on caches that lack a rule, and fails unless the check finds that.
"""

import argparse
import random
import sys
import time
from contextlib import closing

from controls import CONTROLS, NO_BOUND
from scenarios import LONG_ROUND, OUTAGES, ROUND
from trial import Trial

from clusters import SlotcastCluster

# Each fault lasts until it has had its share of them.
READS_PER_ROUND = 100_000
LONG_ROUNDS = 2
# A little less than the keys that are read, so that eviction never ends.
FULL_CACHE_ENTRIES = 140


class Campaign:
    def __init__(self, cluster, seed, only):
        self.verdicts = []
        self.reads = 0
        self._cluster = cluster
        self._seed = seed
        self._only = only
        self._began = time.monotonic()

    def run_faults(self, faults, suffix="", **options):
        with closing(Trial(self._cluster, self._seed, **options)) as trial:
            for fault in faults:
                name = fault.__name__.replace("_", " ") + suffix
                if self._only not in name:
                    continue
                tallies = trial.run(fault, READS_PER_ROUND / len(ROUND))
                self.reads += sum(tally.reads for tally in tallies.values())
                allowed = {"failed"} if fault in OUTAGES else set()
                self._report(name, all(tally.findings.keys() <= allowed for tally in tallies.values()), tallies)
                for application in trial.applications:
                    assert bool(application.cache.stats().evictions) == ("max_entries" in options), "only a full cache evicts, and it must"

    def run_control(self, control):
        name = f"the check fails without {control.rule}"
        if self._only not in name:
            return
        with closing(Trial(self._cluster, self._seed)) as trial:
            for application in trial.applications:
                control.remove_from(application.cache)
            tallies = trial.run(control.fault, reads=0)
        self._report(name, all(tally.findings[control.finding] for tally in tallies.values()), tallies)

    def _report(self, name, has_passed, tallies):
        self.verdicts.append(has_passed)
        print(f"{'ok    ' if has_passed else 'FAILED'} {name} (at {time.monotonic() - self._began:.0f} s)")
        for kind, tally in tallies.items():
            findings = "".join(f"; {count} {finding}, such as {tally.examples[finding]}" for finding, count in tally.findings.items())
            print(f"         {kind}: {tally.reads:,} reads, at most {tally.greatest_age:.2f} s out of date{findings}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--long", action="store_true", help="more faults and rounds, a full cache, and all controls")
    parser.add_argument("--only", default="", metavar="TEXT", help="only the faults and controls with this in their names")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="chooses the nodes, and the order of --long")
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    with SlotcastCluster(plain=True) as cluster:
        cluster.wait_all_home()
        campaign = Campaign(cluster, options.seed, options.only)
        if options.long:
            faults = LONG_ROUND * LONG_ROUNDS
            random.Random(options.seed).shuffle(faults)
            campaign.run_faults(faults)
            campaign.run_faults(ROUND, " with a full cache", max_entries=FULL_CACHE_ENTRIES)
        else:
            campaign.run_faults(ROUND)
        for control in CONTROLS if options.long else [NO_BOUND]:
            campaign.run_control(control)
    print(f"{campaign.reads:,} reads, without those of the controls")
    print(f"{campaign.verdicts.count(True)} passed, {campaign.verdicts.count(False)} failed")
    return 0 if campaign.verdicts and all(campaign.verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
