"""Sends a load, by our own generator or by a stock one. Error replies end no run: the report counts them."""

import csv
import math
import shutil
import subprocess
from pathlib import Path

from benchmarks.generator import CONNECTIONS, COUNTING_ERRORS, generate
from benchmarks.report import Sample
from benchmarks.setup import Setup
from benchmarks.targets import Target

from .cases import CACHE_MIB, Workload, scaled

# redis-benchmark can only count requests. It gets this many for each second.
ASSUMED_RATE = 30_000


def output_of(words: list[object], seconds: float) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=seconds + COUNTING_ERRORS.grace_s, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{words[0]} failed: {(done.stdout + done.stderr).strip()[-2000:]}")
    return done


def fill_cache(setup: Setup, target: Target, workload: Workload) -> Sample:
    """Writes the first keys: as many as have values of the cache's size together."""
    keys = min(scaled(setup, workload.keys), (scaled(setup, CACHE_MIB) << 20) // workload.value)
    return generate(setup, target, {"op": "fill", "value": workload.value, "keys": keys, "pipeline": 8, "connections": 12}, COUNTING_ERRORS)


def send_workload(setup: Setup, target: Target, workload: Workload) -> Sample:
    if workload.is_stock:
        return send_by_stock_program(setup, target, workload)
    return generate(setup, target, workload.load(scaled(setup, workload.keys)) | {"timeline": True}, COUNTING_ERRORS)


def stock_program(setup: Setup) -> str:
    beside = Path(setup.valkey().binary).with_name("valkey-benchmark")
    program = shutil.which(beside) or shutil.which("valkey-benchmark") or shutil.which("redis-benchmark")
    if not program:
        raise RuntimeError("neither valkey-benchmark nor redis-benchmark is installed: apt-get install redis-tools")
    return str(program)


def send_by_stock_program(setup: Setup, target: Target, workload: Workload) -> Sample:
    """These programs print a redirect or CLUSTERDOWN and go on; any other error reply ends them."""
    program = stock_program(setup)
    can_time = "--duration" in subprocess.run([program, "--help"], capture_output=True, text=True, check=False).stdout
    seconds, requests = math.ceil(setup.seconds), math.ceil(ASSUMED_RATE * setup.seconds)
    done = output_of([program, "-h", "127.0.0.1", "-p", target.port, "--cluster", "--csv", "-t", "set", "-c", CONNECTIONS, "-d", workload.value,
                      "-r", scaled(setup, workload.keys), *(["--duration", seconds] if can_time else ["-n", requests])], seconds)
    (figures,) = csv.DictReader(line for line in done.stdout.splitlines() if line.startswith('"'))
    errors = [line for line in (done.stdout + done.stderr).splitlines() if line.startswith("Error from server")]
    rate = float(figures["rps"])
    operations = rate * seconds if can_time else requests
    return {"operations": operations, "seconds": operations / rate, "errors": len(errors), "first_error": "".join(errors[:1]),
            "p50_us": float(figures["p50_latency_ms"]) * 1000, "p99_us": float(figures["p99_latency_ms"]) * 1000}
