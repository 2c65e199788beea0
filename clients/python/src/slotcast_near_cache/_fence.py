"""Writes that cannot land late.

A request can wait in a proxy or a frozen node long after its call has failed. So it names a version that its key had during the call,
and does nothing once any later write has changed that. For the same reason it may be sent twice.
"""

import math
from dataclasses import dataclass
from typing import Any

from redis.exceptions import OutOfMemoryError, ResponseError

from ._errors import UnavailableError, UncertainError
from ._options import FOREVER
from ._requests import KEYS_PER_REQUEST, Requests, checked
from ._steps import Command, Steps, Wait, clock
from ._stream import groups

# A key that changes so often during one call is contended: its writer might lose every time, and is fenced by a deadline instead.
MAX_CONFLICTS = 5
# That deadline is two round trips and these many seconds away, which double each time that it is missed.
GRACE = 0.05
BEFORE_DEADLINE = """
local time = redis.call('time')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if now >= tonumber(ARGV[1]) then return {now} end
return redis.call(unpack(ARGV, 2))
"""


@dataclass
class Write:
    key: str
    # None deletes the key.
    data: bytes | None = None
    ttl: float = FOREVER
    has_removed: bool = False

    def plain(self) -> Command:
        if self.data is None:
            return ("DEL", self.key)
        expiry = () if self.ttl == FOREVER else ("PX", math.ceil(self.ttl * 1000))
        return ("SET", self.key, self.data, *expiry)

    def fenced(self, version: bytes) -> Command:
        if self.data is not None:
            return (*self.plain(), "IFVERSION", version)
        if b"-absent-" in version:
            # This counts as a removal, which stops the loads under way, and can remove no value. DELEX would not say whether it passed.
            return ("SET", self.key, "", "PXAT", 1, "NX")
        return ("DELEX", self.key, "IFVERSION", version)


def write_all(requests: Requests, writes: list[Write]) -> Steps[None]:
    may_have_written = False
    try:
        for batch in groups(writes, KEYS_PER_REQUEST):
            for _ in range(MAX_CONFLICTS):
                versions = yield from requests.send([("VERSION", write.key) for write in batch])
                may_have_written = True
                batch = yield from write_versions(requests, batch, versions)
                if not batch:
                    break
            for write in batch:
                yield from write_contended(requests, write)
    except UnavailableError as error:
        if may_have_written:
            raise UncertainError(f"the write may have taken effect: {error}") from error
        raise


def write_versions(requests: Requests, writes: list[Write], versions: list[bytes]) -> Steps[list[Write]]:
    """Returns the writes that have to be tried again."""
    replies = yield from requests.send([write.fenced(checked(version, write.key)) for write, version in zip(writes, versions)])
    is_repeat = requests.has_lost_replies
    conflicts = []
    for write, version, reply in zip(writes, versions, replies):
        if write.data is None:
            write.has_removed |= reply == 1 or (is_repeat and b"-absent-" not in version)
            if isinstance(reply, OutOfMemoryError):
                reply, exists = yield from requests.send([("DELEX", write.key, "IFVERSION", version), ("EXISTS", write.key)])
                reply = reply or not exists
        if checked(reply, write.key):
            continue
        if write.data is None or not is_repeat:
            conflicts.append(write)
        # The conflict may be with the request's own first copy. Writing again could then undo a write that has followed it.
        elif (yield from requests.send([("GET", write.key)])) != [write.data]:
            raise UncertainError("its reply was lost, and the key has changed")
    return conflicts


def write_absent(requests: Requests, write: Write) -> Steps[bool]:
    """Like SET NX. It is never sent twice, because a second request could not tell whose value it has found."""
    for _ in range(MAX_CONFLICTS):
        [version] = yield from requests.send([("VERSION", write.key)])
        if b"-absent-" not in checked(version, write.key):
            return False
        [reply] = yield from requests.send([write.fenced(version)], may_repeat=False)
        if checked(reply, write.key):
            return True
    return (yield from write_contended(requests, write, "NX")) is not None


def write_contended(requests: Requests, write: Write, *condition: str) -> Steps[Any]:
    """Returns the command's reply."""
    for attempt in range(MAX_CONFLICTS):
        asked = clock()
        [time] = yield from requests.send([("EVAL", BEFORE_DEADLINE, 1, write.key, 0)])
        grace = 2 * (clock() - asked) + GRACE * 2**attempt
        over = clock() + grace
        command = (*write.plain(), *condition)
        # A user who may not run the script writes without a fence, as in the other near caches.
        if not isinstance(time, ResponseError):
            command = ("EVAL", BEFORE_DEADLINE, 1, write.key, time[0] + int(grace * 1000), *command)
        try:
            [reply] = yield from requests.send_once([command], max(requests.deadline - clock(), grace))
        except UncertainError:
            # The caller hears of the failure only when the request can no longer pass.
            yield Wait(over - clock())
            raise
        if not isinstance(checked(reply, write.key), list):
            write.has_removed |= reply == 1
            return reply
    raise UnavailableError("the key keeps changing, and each request came after its deadline")
