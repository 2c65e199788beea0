"""The sections of scripts/bench that make the manual's tables run, on real servers with a small cache."""

import json
import math
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from benchmarks.sections.fleet.failover import elections

ROOT = Path(__file__).resolve().parents[2]
# A cache of 30 MB.
SMALL = ("--keys", "50000", "--rounds", "1", "--seconds", "1")
TIMEOUT_S = 900
# The real generator, but its measured runs report error replies, and slotcast seems to write a snapshot throughout.
ERRING = """#!{python}
import json, pathlib, subprocess, sys
info = subprocess.check_output(["redis-cli", "-u", "redis://" + sys.argv[2], "info", "server"], text=True)
part = pathlib.Path("/proc", info.split("process_id:")[1].split()[0], "cwd/snapshots/made-up.part")
if part.parent.exists():
    part.touch()
report = json.loads(subprocess.check_output([{generator!r}, *sys.argv[1:]]))
part.unlink(missing_ok=True)
if "fill" not in sys.argv:
    report.update(errors=report["operations"] // 2, first_error="ERR made up")
print(json.dumps(report))
"""

Rows = dict[str, dict[str, Any]]


def server() -> Path:
    return Path(os.environ["SLOTCAST_BINARY"]).resolve()


def generator() -> Path:
    return Path(os.environ.get("SLOTCAST_LOAD", server().with_name("slotcast-load"))).resolve()


def bench(folder: Path, *words: str | Path) -> tuple[Rows, str]:
    """The rows by their cases, and what was printed."""
    valkey = ["--valkey", os.environ["SLOTCAST_VALKEY"]] if "SLOTCAST_VALKEY" in os.environ else []
    command = [ROOT / "scripts/bench", "--slotcast", server(), "--load", generator(), *valkey, *SMALL, "--json", folder / "report", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return {row["case"]: row for rows in json.loads((folder / "report").read_text()).values() for row in rows}, done.stdout


def table_line(printed: str, case: str) -> list[str]:
    (line,) = (line for line in printed.splitlines() if line.startswith(f"| {case} |"))
    return [cell.strip() for cell in line.split("|")[1:-1]]


def test_lasting_cases_share_runs_and_report_error_replies(tmp_path: Path) -> None:
    erring = tmp_path / "erring"
    erring.write_text(ERRING.format(python=sys.executable, generator=str(generator())))
    erring.chmod(0o755)
    rows, printed = bench(tmp_path, "--load", erring, "--only", "lasting", "set-1k", "set-1k-rss", "set-1k-restart")
    assert list(rows) == ["set-1k", "set-1k-rss", "set-1k-restart"], printed
    assert printed.count("... set-1k, round 1") == 2, printed
    ours, seconds = rows["set-1k"]["figures"]["slotcast"], rows["set-1k"]["timelines"]
    assert 0 < ours["per_second"] <= ours["errors"] + 1, f"half the replies are errors, and no throughput: {ours}"
    assert list(seconds) == ["slotcast", "valkey"] and all(side[0]["operations"] > 0 for side in seconds.values()), seconds
    assert seconds["slotcast"][0]["snapshot"] and not seconds["valkey"][0]["snapshot"], seconds
    _, _, over_valkey, over_files, _, goal, errors = table_line(printed, "set-1k")
    assert over_valkey and not over_files and goal.startswith("≥ 0.65") and "slotcast: " in errors and "ERR made up" in printed, printed
    assert rows["set-1k-rss"]["figures"]["slotcast"]["peak_rss_mib"] > 10, printed
    assert rows["set-1k-restart"]["figures"]["slotcast"]["restart_s"] > 0, printed
    assert "needs --earlier" in table_line(printed, "set-1k-restart")[-2], printed


def test_sides_take_turns_on_the_chosen_case(tmp_path: Path) -> None:
    logging = tmp_path / "logging"
    logging.write_text(f'#!/bin/sh\necho "$2" >> "{tmp_path}/servers"\nexec "{generator()}" "$@"\n')
    logging.chmod(0o755)
    rows, printed = bench(tmp_path, "--load", logging, "--rounds", "2", "--seconds", "0.2", "--only", "single", "GET 64B p16")
    # Each is filled first.
    ours, redis, *runs = (tmp_path / "servers").read_text().split()
    assert runs == [ours, redis, redis, ours] and ours != redis
    assert {case: row["goal"] for case, row in rows.items()} == {"GET 64B p16": ["cpu_us / redis", "<=", 0.3]}, printed


def test_shared_counts_time_and_log_entries(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--only", "shared", "mix 3-shards 0ms")
    ours, valkey = rows["mix 3-shards 0ms"]["figures"].values()
    assert ours["batch_us"] > 0 and valkey["batch_us"] > 0 and 3 <= ours["entries"] < 200, printed
    assert len(rows) == 1 and "entries" in table_line(printed, "mix 3-shards 0ms")[1], printed


def test_transactions_across_shards_stand_beside_one_shard(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--seconds", "0.2", "--only", "spanning", "fifty")
    assert {case: row["goal"] for case, row in rows.items()} == {"fifty multi": ["throughput / 1 shard", ">=", 0.25]}, printed
    assert all(side["throughput"] > 0 for side in rows["fifty multi"]["figures"].values()), printed


def test_stages_names_the_three_largest(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--only", "stages", "12-shards")
    (percent,), (largest,) = rows["12-shards"]["figures"].values(), rows["12-shards"]["ratios"].values()
    assert len(percent) == 3 and 0 < largest["median"] <= 1 and abs(max(percent.values()) - 100 * largest["median"]) < 0.01, printed


@pytest.mark.long
def test_lasting_has_every_peer_and_a_chart(tmp_path: Path) -> None:
    cases = ["aside-32k", "aside-32k-memory", "aside-32k-files", "aside-32k-restart", "confirm"]
    rows, printed = bench(tmp_path, "--earlier", server(), "--chart", tmp_path / "chart.svg", "--only", "lasting", *cases)
    assert sorted(rows) == sorted(cases) and all(row["goal"] for row in rows.values()), printed
    assert all(table_line(printed, "aside-32k")) and "per_second / earlier, memory, early fills" in printed, printed
    assert rows["confirm"]["ratios"]["per_second / valkey"]["median"] > 0, printed
    chart = (tmp_path / "chart.svg").read_text()
    assert all(words in chart for words in ("aside-32k", "valkey, files", "writes a snapshot"))


@pytest.mark.long
def test_every_application_runs(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--link-ms", "0", "--sides", "follower", "--only", "applications")
    *loads, worst, mean = (row["ratios"]["follower / valkey"]["median"] for row in rows.values())
    assert len(loads) == 10 and 0 < min(loads) == worst < mean < max(loads), printed
    assert printed.count(", 0 errors") == 20 and all(table_line(printed, "window")) and "of 2 goals" in printed, printed


@pytest.mark.long
def test_a_numbered_database_stands_beside_one_shard(tmp_path: Path) -> None:
    layout = ("--shards", "3", "--database", "1", "--beside-shards", "1", "--link-ms", "0", "--sides", "leader")
    rows, printed = bench(tmp_path, *layout, "--only", "applications", "list-queue")
    assert rows["list-queue 0ms"]["further_goals"] == [["leader / leader of 1 shard(s)", ">=", 0.9]], printed
    assert printed.count(", 0 errors") == 2 and all(table_line(printed, "list-queue")), printed


@pytest.mark.long
def test_every_case_across_shards_runs(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--only", "spanning")
    assert len(rows) == 10 and all(ratio["median"] > 0 for row in rows.values() for ratio in row["ratios"].values()), printed
    assert rows["lone multi"]["ratios"]["p50_us / SET"]["median"] > 1, printed
    assert {"set_many_max_ms / 1 shard", "get_max_ms / 3 shards, no set_many"} < set(rows["set_many 2-client plain"]["ratios"]), printed


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("valgrind"), reason="Valgrind is not installed")
def test_a_build_takes_as_many_instructions_as_itself(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--earlier", server(), "--only", "instructions", "multi standalone-port p100")
    (row,) = rows.values()
    assert row["figures"]["slotcast"]["instructions"] > 1000 and 0.9 < row["ratios"]["instructions / earlier"]["median"] < 1.1, printed


@pytest.mark.long
def test_growth_sets_every_scene(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--keys", "5000", "--only", "growth", "bystanders", "removal")
    assert {case.split()[0] for case in rows} == {"bystanders", "removal"}, printed
    assert all(row["goal"] and [len(sizes) for sizes in row["figures"].values()] == [2, 2] for row in rows.values()), printed


@pytest.mark.long
def test_a_small_fleet_is_measured_replayed_and_loses_a_node(tmp_path: Path) -> None:
    size = ("--workers", "2", "--subscribers", "20", "--libraries", "django", "node")
    rows, printed = bench(tmp_path, *size, "--only", "fleet", "other-prefix", "subscribers", "failover")
    for case in ("django other-prefix", "node other-prefix"):
        worker = rows[case]["figures"]["each second"]
        assert worker["process_ms"] > 0 and worker["reads"] > worker["misses"] and rows[case]["goal"], printed
    without, real, replayed = (side["commands"] for side in rows["subscribers without writes"]["figures"].values())
    assert without < replayed and real < replayed, printed
    kill = rows["failover 1"]["figures"]
    assert kill["replayed"]["count"] == 18 and kill["replayed"]["moved"] == 18 and kill["django"]["moved"] >= 1, printed
    assert all(0 < kill[side]["last_confirmed_ms"] < math.inf for side in ("django", "replayed")), printed
    assert kill["cluster"]["elections"] >= kill["cluster"]["shards_of_the_node"] > 0, printed


@pytest.mark.long
def test_python_hits_stand_beside_another_tree(tmp_path: Path) -> None:
    rows, printed = bench(tmp_path, "--earlier-tree", ROOT, "--only", "hits", "python", "django")
    assert len(rows) == 2 and all(row["ratios"]["ns / earlier"]["median"] > 0 for row in rows.values()), printed


def test_only_one_election_for_each_shard_of_a_killed_node_is_needed() -> None:
    def log(own: range, shards: range) -> str:
        return "".join(f"shard-{shard}: {'this node' if shard in own else 'node 3cf9'} leads now (term 1)\n" for shard in shards)

    # The victim, which is the first node, has handed shard 4 over before.
    handed_over = "shard-4: this node leads now (term 2), was 3cf9\n"
    before = [log(range(1, 5), range(1, 13)), log(range(5, 13), range(1, 13)) + handed_over]
    needed = "".join(f"shard-{shard}: this node leads now (term 3)\n" for shard in (1, 2, 3))
    further = "shard-1: node 5bc3 leads now (term 4)\nshard-4: this node leads now (term 3)\n"
    votes = elections(before, [before[0], before[1] + needed], 0)
    assert votes == {"shards_of_the_node": 3, "elections": 3, "further": 0, "undecided": 3}
    assert elections(before, [before[0], before[1] + needed + further], 0)["further"] == 2
