"""The options, fixtures and summary that all suites share. pytest.ini loads this file."""

import os
from pathlib import Path

import pytest

# A CI service may keep only a failed test's line of the summary, and only 400 characters of that.
REASON_LENGTH = 240


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="also the tests marked `long`, and more rounds of others")
    parser.addoption("--seed", type=int, default=1, help="of the tests that draw their cases (default: 1)")
    parser.addoption("--keep-logs", type=Path, metavar="DIR", help="in tests/follow and tests/clients: copy the servers' logs there")


def pytest_report_header(config):
    return f"server: {os.environ.get('SLOTCAST_BINARY')}, seed: {config.option.seed}"


def pytest_collection_modifyitems(config, items):
    if not config.option.long:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]


@pytest.fixture(scope="session")
def options(pytestconfig):
    return pytestconfig.option


@pytest.fixture(scope="session")
def server_binary():
    return Path(os.environ["SLOTCAST_BINARY"])


@pytest.fixture(scope="session")
def selected(request):
    """Gives a parameter's values in the tests that will run, for a fixture that takes all of them through one event."""
    rows = [item.callspec.params for item in request.session.items if hasattr(item, "callspec")]

    def values(name, **others):
        found = [row[name] for row in rows if name in row and all(row.get(key) == value for key, value in others.items())]
        return list(dict.fromkeys(found))

    return values


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Notes a failure's line and message. A long message loses its middle, as a tool's error comes last."""
    report = yield
    if report.failed and call.excinfo:
        text = " ".join(call.excinfo.exconly().split())
        if len(text) > REASON_LENGTH:
            text = f"{text[: REASON_LENGTH // 2]} ... {text[-REASON_LENGTH // 2 :]}"
        lines = [f"line {entry.lineno + 1}: " for entry in call.excinfo.traceback if entry.path == item.path]
        report.reason = "".join(lines[-1:]) + text
    return report


def pytest_terminal_summary(terminalreporter):
    """The lines that scripts/test reads. pytest's own are cut at the terminal's width, and a forked test's have no reason."""
    stats = terminalreporter.stats
    passed = stats.get("passed", []) + stats.get("subtests passed", [])
    failed = stats.get("failed", []) + stats.get("error", [])
    skipped = stats.get("skipped", []) + stats.get("subtests skipped", [])
    for report in skipped:
        terminalreporter.line(f"SKIPPED {report.nodeid} - {report.longrepr[2].removeprefix('Skipped: ')}")
    for report in failed:
        terminalreporter.line(f"FAILED {report.nodeid} - {getattr(report, 'reason', 'see above')}")
    terminalreporter.line(f"{len(passed)} passed, {len(failed)} failed, {len(skipped)} skipped")
