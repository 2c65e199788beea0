"""What the Python programs' tests share: a line a test (TAP), and an exit code that says whether one failed."""

import sys
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "scripts/lib"))
from waiting import wait_until

TESTS = []


def test(body):
    TESTS.append(body)
    return body


def equal(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def eventually(condition, what, within=45):
    wait_until(what, condition, within, pause=0.02, tolerated=())


def run():
    failed = 0
    for body in TESTS:
        name = body.__name__.replace("_", " ")
        try:
            body()
            print(f"ok - {name}")
        except Exception as error:  # whatever a library raises
            failed += 1
            traceback.print_exc(file=sys.stderr)
            print(f"not ok - {name}: {type(error).__name__} {error}".replace("\n", " "))
    sys.stdout.flush()
    return 1 if failed else 0
