"""The runner behind scripts/test: a failure in any lane must reach the verdict."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PRELUDE = "set -uo pipefail; LOGS=$1; PROPTEST_RNG_SEED=1; is_chosen() { true; }; . scripts/lib/steps.sh"


@pytest.mark.parametrize(("steps", "counts"), [
    ("step main a true; task side b true; step idle c true", (2, 0, 0)),
    ("step main a false; step main b true", (1, 1, 0)),
    ("task side a false; step idle b false", (0, 2, 0)),
    ("step main a sh -c 'echo 3 passed, 0 failed, 1 skipped; exit 1'", (3, 1, 1)),
    ("step main a echo 'test result: ok. 0 passed; 0 failed; 0 ignored;'", (0, 1, 0)),
    (r"step main a printf ' Summary [ 1s] 7 tests run: 4 passed (1 slow), 2 failed, 1 timed out, 9 skipped\nSKIPPED t: why\n'", (3, 3, 1)),
    ("step side a kill 0; step side b true; step main c true", (1, 1, 0)),
    ('mkfifo "$LOGS/pipe"; step main a cat "$LOGS/pipe"; step side b tee "$LOGS/pipe"', (2, 0, 0)),
], ids=["lanes", "later steps", "other lanes", "exit code", "no test", "nextest", "killed lane", "side by side"])
def test_the_verdict(steps, counts, tmp_path):
    script = f"{PRELUDE}; {steps}; run_lanes; summarize"
    done = subprocess.run(["bash", "-c", script, "bash", tmp_path], cwd=ROOT, capture_output=True, text=True, timeout=120,
                          start_new_session=True, check=False)
    assert done.stdout.splitlines()[-1] == "{} passed, {} failed, {} skipped".format(*counts)
    assert done.returncode == (counts[1] > 0)
