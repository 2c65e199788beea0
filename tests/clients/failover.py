"""Faults under running clients: every client's loop and cache at once, one node killed, terminated, paused, and what each client saw.

A loop (CLIENT/loop.*) writes and reads back keys of all slots until its standard input closes, then prints JSON:
  calls        number of commands the application sent
  longest_ms   the longest of them
  events       calls that failed or took over 100 ms: {at: ms since 1970 when it began, took_ms, error: text or null}
  stale        reads that gave neither the last acknowledged value nor one of unknown fate written after it
  lost         the same for every key at the very end
and, if it also subscribes to a channel and publishes there all the time:
  messages     {heard: how many, twice: [{at, took_ms} of the PUBLISH of each that came again], silent_ms: the longest wait for one}
"""

import json
import os
import subprocess
import threading
import time
from dataclasses import dataclass

from waiting import wait_until
from resp import fields

KILL = "kill -9"
PAUSE = "SIGSTOP"
RESHARD = "4,096 slots moved"
FAULTS = (KILL, "SIGTERM", PAUSE)
DOWN_S = 3.0
SETTLE_S = 1.5
VICTIM = 2
LOOP_START_S = 60
LOOP_END_S = 120
SILENT_MS = 15_000


@dataclass
class Fault:
    """A stretch of time (ms since 1970) in which something was done to the victim."""

    name: str
    begin: float = 0.0
    struck: float = 0.0
    moved: float = 0.0
    end: float = 0.0

    def interrupts(self, call: dict) -> bool:
        """Whether a call was under way when the signal came, which was between `begin` and `struck`."""
        return call["at"] <= self.struck and call["at"] + call["took_ms"] >= self.begin


def run_faults(cluster, log):
    """Does the three faults one after the other; gives them with their times."""
    strikes = (cluster.kill, cluster.terminate, cluster.pause)
    cures = (cluster.restart, cluster.restart, cluster.resume)
    return [run_fault(cluster, log, *fault, VICTIM) for fault in zip(FAULTS, strikes, cures)]


def run_kills(cluster, log, count):
    """Kills one node after the other, all in turn, `count` times."""
    victims = [1 + (VICTIM - 1 + i) % cluster.nodes for i in range(count)]
    return [run_fault(cluster, log, KILL, cluster.kill, cluster.restart, victim) for victim in victims]


def run_reshards(cluster, log, count):
    """Has a quarter of all slots go to another master, and back, and so on, `count` times."""
    reshards = []
    for turn in range(count):
        # Only a leader gives slots away, and after a fault others than its victim may not lead yet.
        for node in (1, 2, 3):
            cluster.wait_home(node)
        reshard = Fault(RESHARD, begin=now_ms())
        source, target = (1, 2) if turn % 2 == 0 else (2, 1)
        cluster.move_slots(source, target, 0, 4095)
        log(f"# 4,096 slots went from node {source} to node {target} within {now_ms() - reshard.begin:.0f} ms")
        time.sleep(SETTLE_S)
        reshard.end = now_ms()
        reshards.append(reshard)
    return reshards


def run_upgrade(cluster, log):
    """Restarts one node after the other with the current build, and goes on until the cluster uses its format."""
    def version():
        return int(fields(cluster.ask(1, "CLUSTER", "INFO"))["cluster_version"])

    before, cluster.binary = version(), None
    restarts = [run_fault(cluster, log, "SIGTERM", cluster.terminate, cluster.restart, node) for node in (1, 2, 3)]
    newest = int(fields(cluster.ask(1, "INFO", "server"))["slotcast_version"].split(".")[1])
    wait_until(f"the cluster is at version {newest}", lambda: version() == newest, 30)
    log(f"# the cluster went from version {before} to {version()}")
    time.sleep(SETTLE_S)
    restarts[-1].end = now_ms()
    return restarts


def run_fault(cluster, log, name, strike, cure, victim):
    fault = Fault(name, begin=now_ms())
    strike(victim)
    fault.struck = now_ms()
    down = time.monotonic()
    cluster.wait_moved_away(victim)
    fault.moved = now_ms()
    time.sleep(max(0.0, DOWN_S - (time.monotonic() - down)))
    cure(victim)
    cured = now_ms()
    cluster.wait_home(victim)
    log(f"# {name} of node {victim}: listed elsewhere after {fault.moved - fault.begin:.0f} ms, home {now_ms() - cured:.0f} ms after its return")
    time.sleep(SETTLE_S)
    fault.end = now_ms()
    return fault


def now_ms():
    return time.time() * 1000


def start_loop(argv, folder, environment):
    process = subprocess.Popen(argv, cwd=folder, env=os.environ | environment, text=True, stdin=subprocess.PIPE,
                               stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    too_late = threading.Timer(LOOP_START_S, process.kill)
    too_late.start()
    said = process.stdout.readline().strip()
    too_late.cancel()
    if said != "running":
        process.kill()
        raise RuntimeError(f"{' '.join(argv)}: the loop did not start: {process.stderr.read()[-800:]}")
    return process


def finish_loop(process):
    """Gives the report of a loop whose input has been closed."""
    process.stdin = None  # closed already; communicate would flush it
    try:
        out, err = process.communicate(timeout=LOOP_END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
        raise RuntimeError(f"the loop did not end within {LOOP_END_S} s: a command never got its answer") from None
    if process.returncode != 0:
        raise RuntimeError(f"the loop ended with {process.returncode}: {err[-800:]}")
    return json.loads(out.strip().splitlines()[-1])


def is_uncertain(fault: Fault, call: dict) -> bool:
    """Whether a call failed as each write may that is under way when its leader is paused: others lead when that is back, and
    the write's log entry was given up."""
    return fault.name == PAUSE and fault.interrupts(call) and "UNCERTAIN" in (call["error"] or "")


def judge(client, faults, report, strict):
    """Gives (name of the test, None or why it failed, remark) for one client's report.

    `strict` is off against redis, where failed commands and lost writes are only reported: its replication is asynchronous.
    """
    for name in dict.fromkeys(fault.name for fault in faults):
        alike = [fault for fault in faults if fault.name == name]
        seen = [(fault, e) for fault in alike for e in report["events"] if fault.begin - 1000 <= e["at"] < fault.end]
        failed = [(e, e["at"] - fault.begin) for fault, e in seen if e["error"]]
        longest = max((e["took_ms"] for _, e in seen), default=0)
        first = f", first: {failed[0][0]['error'][:160]} ({failed[0][1]:+.0f} ms)" if failed else ""
        remark = f"{len(failed)} failed, longest call {longest:.0f} ms{first}"
        allowed = client.may_fail(name) * len(alike) + sum(is_uncertain(fault, e) for fault, e in seen)
        too_many = f"{remark}; allowed: {allowed}" if strict and len(failed) > allowed else None
        times = f", {len(alike)} times," if len(alike) > 1 else ""
        yield f"{name}{times} under load", too_many, remark
    wrong = report["lost"] + report["stale"]
    remark = f"{report['calls']} commands, {len(report['lost'])} writes lost, {len(report['stale'])} stale reads"
    yield "no acknowledged write lost, no stale read", "; ".join(wrong[:3]) if wrong and strict else None, remark
    if messages := report.get("messages"):
        remark = f"{messages['heard']} messages, {len(messages['twice'])} of them twice, longest silence {messages['silent_ms']:.0f} ms"
        # Clients send a PUBLISH again whose reply has died with its node.
        kills = [fault for fault in faults if fault.name == KILL]
        twice = [call for call in messages["twice"] if not any(kill.interrupts(call) for kill in kills)]
        wrong = twice or not messages["heard"] or messages["silent_ms"] > SILENT_MS
        yield "messages go on, none twice", remark if wrong and strict else None, remark


def judge_cache(_client, _faults, report, _strict):
    """The same for a client-side cache: nothing in it may be stale once the writers have been quiet."""
    wrong = report["stale"] or ([] if report["hits"] else ["no read was answered from the cache"])
    remark = f"{report['reads']} reads, {report['hits']} found in the cache"
    yield "no stale entry in the client-side cache after all faults", f"{len(wrong)}: {'; '.join(wrong[:3])}" if wrong else None, remark
