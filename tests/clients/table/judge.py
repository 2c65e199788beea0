"""Judges one cell by its record of operations. Each key has one writer, which repeats a write until it is acknowledged."""

import math
import re
from collections import Counter, defaultdict
from dataclasses import dataclass

# How long a client-side cache with the manual's settings may serve an overwritten value.
CACHE_BOUND_S = 10
# For a client that reads from replicas: the default of `replica-max-staleness`.
REPLICA_BOUND_S = 1
# After so long Redisson, with the manual's settings, sends a request again without giving up the first attempt.
RESEND_S = 0.6
WRITES = ("set", "delete", "put")
KEYED = (*WRITES, "get", "cached")
CONNECTION_LOST = re.compile(r"closed|closing|reset|EOF|end of stream|broken pipe|EPIPE|disconnect", re.IGNORECASE)
ERROR_LENGTH = 160


@dataclass
class Operation:
    kind: str  # one of workers.py, or `audit`: the driver's own read at the end
    key: str
    value: str  # what is written, or what a listing must contain
    began: float
    ended: float = math.inf
    is_ok: bool = False
    result: str = ""

    @property
    def has_failed(self):
        return not self.is_ok and self.ended < math.inf


def succeeded(record, kind):
    return [operation for operation in record if operation.kind == kind and operation.is_ok]


def staleness(read, writes):
    """How long before the read its value had been superseded by an acknowledged write: 0 if it was not, infinite if nobody wrote it."""
    superseded = read.began
    for write in reversed(writes):
        if write.value == read.result:
            return read.began - superseded
        if write.is_ok:
            superseded = min(superseded, write.ended)
    return math.inf if read.result else read.began - superseded


def stale_reads(record, kind):
    writes = defaultdict(list)
    for operation in record:
        if operation.kind in WRITES:
            writes[operation.key].append(operation)
        elif operation.kind == kind and operation.is_ok and (age := staleness(operation, writes[operation.key])):
            yield operation, age


def wrong_values(record, kind, bound):
    late = [(read, age) for read, age in stale_reads(record, kind) if age > bound]
    return [f"{kind} of {read.key} gave {read.result or 'nothing'}, out of date for {age:.1f} s" for read, age in late]


def partial_results(record):
    faults = [f"a clear left {clear.result}" for clear in succeeded(record, "clear") if clear.result]
    for listing in succeeded(record, "list"):
        if missing := set(listing.value.split()) - set(listing.result.split()):
            faults.append(f"a listing lacked {' '.join(sorted(missing))}")
    return faults


def faults(cell, record):
    """What must not happen however slow the machine is."""
    reads_replicas = cell.client == "redisson" and not cell.is_manual
    found = wrong_values(record, "audit", 0) + wrong_values(record, "get", REPLICA_BOUND_S if reads_replicas else 0)
    found += ["a lock was not granted exactly once" for lock in succeeded(record, "lock") if lock.result != "true"]
    found += ["a saved session is not in the index" for login in succeeded(record, "login") if login.result != "true"]
    found += ["the cache had no hit" for hits in succeeded(record, "hits") if hits.result == "0"]
    if not succeeded(record, "set") or not succeeded(record, "audit"):
        found.append("no write was checked")
    if cell.is_manual:
        found += wrong_values(record, "cached", CACHE_BOUND_S) + partial_results(record)
    return found


def without_redissons_repeats(record):
    """Leaves out the reads that show a write which Redisson has sent twice. Its first attempt may wait behind another request."""
    slow = [write for write in record if write.kind in WRITES and write.ended - write.began > RESEND_S]
    repeated = {(write.key, write.value) for write in slow}
    return [read for read in record if read.kind in WRITES or (read.key, read.result) not in repeated]


def longest_pause(record, end):
    """The longest time from the first attempt at a read or write to its success, or to the end."""
    first_attempts = {}
    longest = 0
    for operation in record:
        if operation.kind in KEYED:
            began = first_attempts.setdefault(operation.key, operation.began)
            longest = max(longest, min(operation.ended, end) - began)
            if operation.is_ok:
                del first_attempts[operation.key]
    return longest


def errors(record):
    """Counts the requests that were in flight when their connection ended, and all other errors by their text. An error counts as
    the first kind if it says so and the attempt before it had succeeded."""
    in_flight = 0
    others = Counter()
    has_just_failed = {}
    for operation in record:
        if operation.has_failed:
            if CONNECTION_LOST.search(operation.result) and not has_just_failed.get(operation.kind):
                in_flight += 1
            else:
                others[f"{operation.kind}: {operation.result[:ERROR_LENGTH]}"] += 1
        has_just_failed[operation.kind] = operation.has_failed
    return in_flight, dict(others)


def verdict(cell, record, began, ended):
    """Faults count from the start, and figures from `began`, the start of the event."""
    during = [operation for operation in record if operation.ended >= began]
    in_flight, others = errors(during)
    return {
        "faults": faults(cell, record),
        "pause": round(longest_pause(during, ended), 2),
        "in_flight": in_flight,
        "errors": others,
        "stale": round(max((age for _, age in stale_reads(record, "cached")), default=0), 2),
        "partial": len(partial_results(during)),
    }
