"""redis-py's lock over the near cache's connections, so that it fails over with them. It never reads an entry."""

from types import SimpleNamespace
from typing import Any

from redis.connection import Encoder
from redis.exceptions import LockNotOwnedError
from redis.lock import Lock

from ._django_store import Store
from ._options import FOREVER


class StoreLock(Lock):
    def __init__(self, store: Store, key: str, **options: Any) -> None:
        self._store = store
        self._key = key
        # All that the inherited methods ask of a client.
        client: Any = SimpleNamespace(get=lambda name: store.ask(("GET", name))[0], get_encoder=lambda: Encoder("utf-8", "strict", False))
        super().__init__(client, key, **options)

    def register_scripts(self) -> None:
        """The scripts are sent whole, so a node that has never seen them runs them too."""

    def do_acquire(self, token: Any) -> bool:
        return self._store.add(self._key, token, self.timeout or FOREVER)

    def do_release(self, expected_token: Any) -> None:
        self._as_owner("release", self.LUA_RELEASE_SCRIPT, expected_token)

    def do_extend(self, additional_time: float, replace_ttl: bool) -> Any:
        return self._as_owner("extend", self.LUA_EXTEND_SCRIPT, self.local.token, int(additional_time * 1000), int(replace_ttl))

    def do_reacquire(self) -> Any:
        return self._as_owner("reacquire", self.LUA_REACQUIRE_SCRIPT, self.local.token, int((self.timeout or 0) * 1000))

    def _as_owner(self, action: str, script: str, *arguments: bytes | int) -> bool:
        if not self._store.change(self._key, "EVAL", script, 1, self._key, *arguments):
            raise LockNotOwnedError(f"cannot {action} a lock that has expired or has another owner", lock_name=self._key)
        return True
