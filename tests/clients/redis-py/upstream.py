"""redis-py's own tests of JSON.* and BF.*, sync and asyncio, in both protocols, against the single node NODE=host:port.

Only its source package has them. `--fetch` downloads that, in the installed version, into the virtual environment.
"""

import os
import subprocess
import sys
import tempfile
import tracemalloc
from fnmatch import fnmatchcase
from importlib.metadata import version
from pathlib import Path
from xml.etree import ElementTree

import pytest

VERSION = version("redis")
PACKAGE = Path(sys.prefix) / f"redis-{VERSION}.tar.gz"
FILES = [f"{folder}/test_{family}.py" for folder in ("tests", "tests/test_asyncio") for family in ("json", "bloom")]
LEFT_OUT = [
    # The option FPHA of JSON.SET.
    "test_json_set_fpha", "test_json_set_fpha_with_nx_xx", "test_json_set_fpha_case_insensitive", "test_json_set_fpha_enum",
    # Cuckoo filters, count-min sketches, Top-K and t-digests. The last three tests create some beside their Bloom filters.
    "test_cf_*", "test_cms*", "test_topk*", "test_tdigest_*", "test_create", "test_bf_reserve", "test_bf_false_flags_are_not_sent",
]
# These ask for version 99.99.99 of the module, so they would be skipped with every server.
NEVER_RUN_UPSTREAM = ["test_clear", "test_toggle"]
# In each protocol. Counted, so that no test drops out unnoticed.
EXPECTED = 164


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """This file is also a plugin of the pytest that it starts."""
    items[:] = [item for item in items if not any(fnmatchcase(item.originalname, name) for name in LEFT_OUT)]
    for item in items:
        if item.originalname in NEVER_RUN_UPSTREAM:
            item.own_markers[:] = [marker for marker in item.own_markers if marker.name != "skipif"]


def pytest_runtest_call() -> None:
    """The suite traces Python's allocations, which is slow and says nothing about a server."""
    tracemalloc.stop()


def fetch() -> None:
    if not PACKAGE.exists():
        download = ["download", "--quiet", "--no-deps", "--no-binary", "redis", "--dest", sys.prefix, f"redis=={VERSION}"]
        subprocess.run([sys.executable, "-m", "pip", *download], check=True)


def run(source: Path, protocol: int) -> bool:
    """Prints a line for each test; whether all have passed. One that is skipped has failed."""
    url, report = f"redis://{os.environ['NODE']}/0", source / f"resp{protocol}.xml"
    options = [f"--redis-url={url}", f"--redis-mod-url={url}", f"--protocol={protocol}", f"--junit-xml={report}", "--tb=short"]
    # RE_CLUSTER would send the tests, which flush their server, to another address.
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).resolve().parent), "RE_CLUSTER": "false"}
    done = subprocess.run([sys.executable, "-m", "pytest", "-p", Path(__file__).stem, *options, *FILES],
                          cwd=source, env=environment, stdout=sys.stderr, check=False)
    tests, passed = ElementTree.parse(report).findall(".//testcase"), 0
    for test in tests:
        name = f"RESP{protocol} {test.get('classname')}.{test.get('name')}"
        faults = [f"{child.tag}, {child.text}" for child in test if child.tag in ("failure", "error", "skipped")]
        print(f"not ok - {name}: {' '.join(faults[0].split())}" if faults else f"ok - {name}")
        passed += not faults
    if len(tests) != EXPECTED:
        print(f"not ok - RESP{protocol}: {len(tests)} tests ran instead of {EXPECTED}")
    return done.returncode == 0 and passed == len(tests) == EXPECTED


def main() -> int:
    if sys.argv[1:] == ["--fetch"]:
        fetch()
        return 0
    with tempfile.TemporaryDirectory(prefix="slotcast-redis-py-") as folder:
        # Without the library's source, so that the tests import the installed one.
        members = [f"redis-{VERSION}/{name}" for name in ("tests", "pyproject.toml")]
        subprocess.run(["tar", "-xzf", PACKAGE, "-C", folder, "--strip-components=1", *members], check=True)
        verdicts = [run(Path(folder), protocol) for protocol in (2, 3)]
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
