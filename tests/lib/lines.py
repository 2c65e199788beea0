"""A plugin that reports a line a test, as tests/clients/test_clients.py reads them."""


def pytest_runtest_logreport(report):
    name = report.head_line.removeprefix("test_").replace("_", " ")
    # pytest leaves its own line of progress open.
    if report.failed:
        print(f"\nnot ok - {name}:", *report.longreprtext.split(), flush=True)
    elif report.passed and report.when == "call":
        print(f"\nok - {name}", flush=True)
