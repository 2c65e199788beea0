"""Sends a load, by our own generator or by a stock one. Error replies end no run: the report counts them."""

import csv
import json
import math
import shutil
import subprocess
from pathlib import Path

from measure import CONNECTIONS
from sections import Setup
from sides import Report
from valkey import beside_valkey

from .cases import CACHE_MIB, Workload
from .deployments import scaled

GRACE_S = 600
# redis-benchmark can only count requests. It gets this many for each second.
ASSUMED_RATE = 30_000


def output_of(words: list[object], seconds: float) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=seconds + GRACE_S, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{words[0]} failed: {(done.stdout + done.stderr).strip()[-2000:]}")
    return done


def generate(binary: Path | str, port: int, seconds: float, *flags: object) -> Report:
    """One run of slotcast-load on a cluster."""
    done = output_of([binary, "--server", f"127.0.0.1:{port}", "--cluster", "--seconds", seconds, *flags], seconds)
    report: Report = json.loads(done.stdout)
    if not report["operations"]:
        raise RuntimeError(f"no request was answered in {seconds} s")
    return report


def fill(setup: Setup, port: int, workload: Workload) -> Report:
    """Writes the first keys: as many as have values of the cache's size together."""
    keys = min(scaled(setup, workload.keys), (scaled(setup, CACHE_MIB) << 20) // workload.value)
    return generate(setup.load_binary, port, 0, "--op", "fill", "--value", workload.value, "--keys", keys,
                    "--pipeline", 8, "--connections", 12)


def send(setup: Setup, port: int, workload: Workload) -> Report:
    if workload.is_stock:
        return send_by_stock_program(setup, port, workload)
    return generate(setup.load_binary, port, setup.seconds, *workload.flags, "--value", workload.value,
                    "--keys", scaled(setup, workload.keys), "--connections", CONNECTIONS, "--timeline")


def stock_program(setup: Setup) -> str:
    beside = Path(beside_valkey(setup)[1].binary).with_name("valkey-benchmark")
    program = shutil.which(beside) or shutil.which("valkey-benchmark") or shutil.which("redis-benchmark")
    if not program:
        raise RuntimeError("neither valkey-benchmark nor redis-benchmark is installed: apt-get install redis-tools")
    return str(program)


def send_by_stock_program(setup: Setup, port: int, workload: Workload) -> Report:
    """These programs print a redirect or CLUSTERDOWN and go on; any other error reply ends them."""
    program = stock_program(setup)
    can_time = "--duration" in subprocess.run([program, "--help"], capture_output=True, text=True, check=False).stdout
    seconds, requests = math.ceil(setup.seconds), math.ceil(ASSUMED_RATE * setup.seconds)
    done = output_of([program, "-h", "127.0.0.1", "-p", port, "--cluster", "--csv", "-t", "set", "-c", CONNECTIONS, "-d", workload.value,
                      "-r", scaled(setup, workload.keys), *(["--duration", seconds] if can_time else ["-n", requests])], seconds)
    (figures,) = csv.DictReader(line for line in done.stdout.splitlines() if line.startswith('"'))
    errors = [line for line in (done.stdout + done.stderr).splitlines() if line.startswith("Error from server")]
    rate = float(figures["rps"])
    operations = rate * seconds if can_time else requests
    return {"operations": operations, "seconds": operations / rate, "errors": len(errors), "first_error": "".join(errors[:1]),
            "p50_us": float(figures["p50_latency_ms"]) * 1000, "p99_us": float(figures["p99_latency_ms"]) * 1000, "p999_us": math.nan}
