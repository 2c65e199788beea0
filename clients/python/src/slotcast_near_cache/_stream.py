"""Applies the reply and the pushes of INVALIDATIONS SUBSCRIBE to the memory, without I/O.

An entry depends on the log of the shard that answered its fetch, which the key's version names. That log reports the key's next change,
or the departure of its slot. So the cache needs no map of the slots, and may read at another node than it follows.
"""

from collections.abc import Iterator
from typing import Any

from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

from ._errors import UnavailableError
from ._memory import NEVER, UNHEARD, Log, Memory


class Stream:
    def __init__(self, memory: Memory) -> None:
        self.logs: dict[int, Log] = {}
        self._memory = memory
        self._prefixes: tuple[bytes, ...] = ()

    def hears(self, key: str) -> bool:
        return key.encode().startswith(self._prefixes)

    def distrust(self) -> None:
        """Ends all hits until the next heartbeat."""
        for log in self.logs.values():
            log.trusted_until = NEVER

    def log_of(self, key: bytes, version: bytes) -> Log:
        """The caller holds the memory's lock."""
        if not key.startswith(self._prefixes):
            return UNHEARD
        lineage = int(version.partition(b"-")[0])
        logs = [log for log in self.logs.values() if log.lineage == lineage]
        # Shards that an early release has formed can share a lineage. Another shard's heartbeats and indexes would prove nothing.
        return logs[0] if len(logs) == 1 else UNHEARD

    def positions(self) -> list[str]:
        return [f"{shard}:{log.lineage}:{log.index}" for shard, log in self.logs.items()]

    def on_subscribed(self, shards: dict[int, list[Any]], prefixes: tuple[bytes, ...]) -> None:
        if sum(len(slots_in(row[4])) for row in shards.values()) != REDIS_CLUSTER_HASH_SLOTS:
            raise UnavailableError("the node does not know the shards yet")
        with self._memory.lock:
            self._memory.stats.subscriptions += 1
            if prefixes != self._prefixes:
                self._memory.drop_keys(lambda key: not (self.hears(key) and key.encode().startswith(prefixes)))
                self._prefixes = prefixes
            for shard in self.logs.keys() - shards.keys():
                self._forget(shard)
            for shard, (status, lineage, index, *_) in shards.items():
                if status in (b"fresh", b"flush"):
                    self._begin(shard, lineage, index)
            for log in self.logs.values():
                log.confirmed = NEVER

    def on_keys(self, push: list[Any], now: float) -> bool:
        """Says whether a key may have been evicted."""
        kind, shard, lineage, start, end, changes = push
        log = self._log_at(shard, lineage, start)
        if log is None:
            raise UnavailableError(f"the invalidations of shard {shard} have a gap")
        if kind == b"inv":
            reasons = [(key, index, b"unknown") for key, index in groups(changes, 2)]
        else:
            reasons = [(key, index, reason) for key, index, _, reason in groups(changes, 4)]
        for key, index, reason in reasons:
            is_expiry = None if reason == b"unknown" else reason == b"expired"
            self._memory.invalidate(log, key.decode(errors="surrogateescape"), index, now, is_expiry)
        log.index = end
        return any(reason in (b"evicted", b"unknown") for *_, reason in reasons)

    def on_slots(self, push: list[Any]) -> None:
        _, shard, lineage, end, _, ranges, reason = push
        if reason == b"toomany":
            slots = slots_in(ranges)
            self._memory.drop_where(lambda entry: entry.slot in slots, lambda key: key_slot(key.encode()) in slots)
        elif reason != b"moved":
            self._begin(shard, lineage, end)

    def on_heartbeat(self, push: list[Any], written_after: float) -> None:
        for shard, lineage, index, age_ms in groups(push[1], 4):
            if log := self._log_at(shard, lineage, index):
                self._memory.confirm(log, written_after - age_ms / 1000)

    def _log_at(self, shard: int, lineage: int, index: int) -> Log | None:
        log = self.logs.get(shard)
        return log if log and log.lineage == lineage and log.index == index else None

    def _begin(self, shard: int, lineage: int, index: int) -> None:
        with self._memory.lock:
            old = self._forget(shard)
            self.logs[shard] = log = Log(lineage, index)
            if old and old.lineage == lineage:
                log.confirmed = old.confirmed
                log.trusted_until = old.trusted_until
                log.stale_from = old.stale_from

    def _forget(self, shard: int) -> Log | None:
        """Spoils all marks, because a fetch learns its shard only from the reply."""
        log = self.logs.pop(shard, None)
        self._memory.drop_where(lambda entry: entry.log is log, lambda _: True)
        return log


def groups(items: list[Any], size: int) -> Iterator[list[Any]]:
    return (items[start : start + size] for start in range(0, len(items), size))


def slots_in(ranges: list[int]) -> set[int]:
    return {slot for first, last in groups(ranges, 2) for slot in range(first, last + 1)}
