"""The Python programs' loop, as ../failover.py wants it."""

import json
import os
import sys
import threading
import time

EVERY_S = 0.02
NOTABLE_MS = 100
MAX_EVENTS = 2000
# The attempts of a client that may still be at a dead master end after so long.
FOLLOWS_S = 90


def new_report():
    return {"calls": 0, "longest_ms": 0, "events": [], "stale": [], "lost": []}


def timed(report, call, *words):
    """One call; gives (reply, error). Failures and slow calls become events."""
    at, start = time.time(), time.monotonic()
    reply = error = None
    try:
        reply = call(*words)
    except Exception as caught:  # noqa: BLE001 (whatever a library raises)
        error = f"{type(caught).__name__}: {caught}"
    took_ms = (time.monotonic() - start) * 1000
    report["calls"] += 1
    report["longest_ms"] = max(report["longest_ms"], took_ms)
    if (error or took_ms > NOTABLE_MS) and len(report["events"]) < MAX_EVENTS:
        report["events"].append({"at": at * 1000, "took_ms": took_ms, "error": error})
    return reply, error


class Loop:
    """One thread's keys: the last acknowledged value of each, and the values whose fate is unknown."""

    def __init__(self, client, prefix, keys):
        self.client = client
        self.prefix = prefix
        self.keys = keys
        self.acked, self.maybe = {}, {}
        self.report = new_report()

    def step(self, i):
        key, value = f"{self.prefix}:{i % self.keys}", str(i)
        _, error = timed(self.report, self.client.set, key, value)
        if error:
            self.maybe.setdefault(key, set()).add(value)
        else:
            self.acked[key], self.maybe[key] = value, set()
        found, error = timed(self.report, self.client.get, key)
        if not error and not self.allowed(key, found):
            self.report["stale"].append(f"{key}: read {found}, acknowledged {self.acked.get(key)} ({time.time() * 1000:.0f})")

    def allowed(self, key, found):
        return found == self.acked.get(key) or found in self.maybe.get(key, ())

    def run(self, stop, every_s):
        i = 0
        while not stop.wait(every_s):
            self.step(i)
            i += 1

    def check(self):
        for key in set(self.acked) | set(self.maybe):
            found = self.client.get(key)
            if not self.allowed(key, found):
                self.report["lost"].append(f"{key}: found {found}, acknowledged {self.acked.get(key)}")


def loop(step, lost):
    """Does a step again and again until standard input closes. A step gives what is wrong with what it has read, if anything;
    `lost` lists what is missing at the end."""
    report = new_report()
    # Not by sys.stdin and sys.stdout, which Celery's worker may replace.
    listening = threading.Thread(target=os.read, args=(0, 1), daemon=True)
    listening.start()
    while listening.is_alive():
        wrong, _ = timed(report, step, report["calls"])
        if wrong:
            report["stale"].append(wrong)
        if report["calls"] == 1:
            print("running", file=sys.__stdout__, flush=True)
        time.sleep(EVERY_S)
    report["lost"] = lost()
    print(json.dumps(report), file=sys.__stdout__, flush=True)


def at_last(attempt, errors):
    """The result of the first attempt that raises none of these errors."""
    end = time.monotonic() + FOLLOWS_S
    while True:
        try:
            return attempt()
        except errors:
            if time.monotonic() > end:
                raise
            time.sleep(EVERY_S)
