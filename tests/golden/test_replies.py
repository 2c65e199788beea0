"""Replies beside those of Redis and Valkey, by the tools `differential` and `random`. The short test plays the scripts at slotcast."""

import subprocess
import sys
from pathlib import Path

import pytest

from programs import binary

HERE = Path(__file__).resolve().parent
LONG_ROUNDS = 6


def run(tool, *words):
    done = subprocess.run([sys.executable, HERE / tool, *map(str, words)], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        pytest.fail(f"{tool} ended with {done.returncode}:\n{done.stdout}", pytrace=False)


def test_the_scripts_hold_at_redis_8():
    run("differential", "--redis8", binary("redis8"))


@pytest.mark.parametrize(
    ("flags", "sequences"),
    [
        pytest.param([], 300, id="beside Redis"),
        pytest.param(["--valkey"], 200, id="beside Valkey"),
        pytest.param(["--valkey", "--cluster"], 30, id="on a cluster", marks=pytest.mark.cluster),
        pytest.param(["--valkey", "--follower"], 20, id="at a follower", marks=pytest.mark.cluster),
    ],
)
def test_random_commands(flags, sequences, server_binary, options):
    rounds = LONG_ROUNDS if options.long else 1
    run("random", "--start", server_binary, *flags, "--seed", options.seed, "--sequences", sequences * rounds)
