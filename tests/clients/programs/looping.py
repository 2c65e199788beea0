"""The Python programs' loop, as ../failover.py wants it."""

import json
import os
import sys
import threading
import time

EVERY_S = 0.02
NOTABLE_MS = 100
# The attempts of a client that may still be at a dead master end after so long.
FOLLOWS_S = 90


def loop(step, lost):
    """Does a step again and again until standard input closes. A step gives what is wrong with what it has read, if anything;
    `lost` lists what is missing at the end."""
    report = {"calls": 0, "longest_ms": 0, "events": [], "stale": [], "lost": []}
    # Not by sys.stdin and sys.stdout, which Celery's worker may replace.
    listening = threading.Thread(target=os.read, args=(0, 1), daemon=True)
    listening.start()
    while listening.is_alive():
        at, start, error = time.time() * 1000, time.monotonic(), None
        try:
            if wrong := step(report["calls"]):
                report["stale"].append(wrong)
        except Exception as raised:  # noqa: BLE001 (whatever a library raises)
            error = repr(raised)
        took_ms = (time.monotonic() - start) * 1000
        report["calls"] += 1
        report["longest_ms"] = max(report["longest_ms"], took_ms)
        if error or took_ms > NOTABLE_MS:
            report["events"].append({"at": at, "took_ms": took_ms, "error": error})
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
