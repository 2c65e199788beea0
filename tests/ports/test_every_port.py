"""The tables of closed clients, messages and runs expect the same at every port and at Redis.

The cases "batches" count what pipelines cost, and "pipelines" compares random ones with Redis, as "transactions" does with
transactions and commands across shards. These are named by layout and way:

  scripts/pytest tests/ports --long -k "batches and follower and plain" --commands "client *" "multi *"
"""

import pytest

import batches
import closed_clients
import messages
import pipelines
import runs
import transactions
from ways import Site

TABLES = {"closed clients": closed_clients.CASES, "messages": messages.CASES, "runs": runs.CASES}


def pytest_generate_tests(metafunc):
    options = metafunc.config.option
    groups = {
        "tables": {f"{table}: {name}": case for table, cases in TABLES.items() for name, case in cases.items()},
        "layouts": batches.cases(options.long, options.commands) | pipelines.cases(options.long, options.seed, options.seeds),
    }
    groups["layouts"] |= transactions.cases(options.long, options.seed, options.seeds)
    rows = [pytest.param(case, id=name, marks=pytest.mark.xdist_group(group)) for group in groups for name, case in groups[group].items()]
    metafunc.parametrize("case", rows)


@pytest.fixture(scope="module")
def intact_sites():
    """A worker's cases share their servers until one fails."""
    sites = []
    yield sites
    for site in sites:
        site.close()


def test_case(case, intact_sites):
    site = intact_sites.pop() if intact_sites else Site()
    try:
        failures = case(site)
        assert not failures, "\n".join(failures)
    except BaseException:
        site.close()
        raise
    intact_sites.append(site)
