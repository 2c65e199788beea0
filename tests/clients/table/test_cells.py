"""Java, Go, Python and Node clients through a kill, a freeze and a rolling restart. README.md says what is judged."""

import pytest

import cells
import report
from programs import binary
from scenario import play

# How long a killed or frozen node stays away at least. In the whole table, Redis needs the time too.
GATE_OUTAGE_S = 4
TABLE_OUTAGE_S = 12
SHOWN_FAULTS = 3


def chosen(options):
    plan = cells.whole_table() | cells.many_nodes() if options.long else cells.gate()
    for scenario, planned in plan.items():
        if options.results and (scenario.is_secure or scenario.shards == cells.MANY_NODES):
            continue
        taken = [cell for cell in planned if cell.client in options.client and cell.port in options.port and cell.settings in options.settings]
        if taken and scenario.server in options.server and scenario.shards in options.shards and scenario.event in options.event:
            yield scenario, taken


def describe(verdict):
    parts = [f"pause {verdict['pause']} s", f"{verdict['in_flight']} lost in flight", f"{sum(verdict['errors'].values())} other errors"]
    if verdict["stale"]:
        parts.append(f"cache stale for {verdict['stale']} s")
    if verdict["partial"]:
        parts.append(f"{verdict['partial']} partial listings or clears")
    return "; ".join([*verdict["faults"][:SHOWN_FAULTS], ", ".join(parts)])


def pytest_generate_tests(metafunc):
    rows = [(scenario, cell) for scenario, taken in chosen(metafunc.config.option) for cell in taken]
    if not rows:
        raise pytest.UsageError("no cell matches; --long has more")
    metafunc.parametrize(("scenario", "cell"), rows, ids=str)


@pytest.fixture(scope="module")
def played():
    """The cells' verdicts, by scenario."""
    return {}


def test_cell(scenario, cell, played, selected, options):
    """A scenario's first test plays it for all its cells. What happens to a cell on Redis is shown, but does not count."""
    if scenario.server == "redis":
        binary("redis8")  # Skips without it.
    if scenario not in played:
        played[scenario] = {}  # If it fails, the next test does not play it again.
        outage = TABLE_OUTAGE_S if options.long else GATE_OUTAGE_S
        played[scenario] = play(scenario, selected("cell", scenario=scenario), outage, options.keep_logs)
        if options.results:
            report.save(options.results, scenario, played[scenario])
    verdict = played[scenario].get(cell)
    assert verdict, "the scenario has failed"
    print(describe(verdict))
    assert scenario.server == "redis" or not verdict["faults"], describe(verdict)
