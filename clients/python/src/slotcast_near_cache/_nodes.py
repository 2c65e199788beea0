"""The addresses, and which of them is in use."""

from collections.abc import Sequence
from typing import Any

import redis
import redis.asyncio
from redis.connection import parse_url

from ._errors import ConfigurationError

# redis-py's own retries would repeat writes, and its health checks would take a push for their reply.
RESERVED_OPTIONS = {"decode_responses", "encoding", "health_check_interval", "protocol", "retry", "retry_on_error", "retry_on_timeout"}


class Nodes:
    """A route is a number that names an address. It rises at each failure, which also retires the connections of earlier routes:
    behind a load balancer any of them may lead to the node that has failed."""

    def __init__(self, addresses: str | Sequence[str], options: dict[str, Any]) -> None:
        self.route = 0
        self._settings = [settings_of(address, options) for address in ([addresses] if isinstance(addresses, str) else addresses)]
        if not self._settings:
            raise ConfigurationError("at least one address is needed")
        for route in range(len(self)):
            try:
                self.connection(route, timeout=1)
            except (TypeError, redis.RedisError) as error:
                raise ConfigurationError(f"redis-py does not take the options for {self.address(route)}: {error}") from error

    def __len__(self) -> int:
        return len(self._settings)

    def leave(self, route: int) -> None:
        self.route = max(self.route, route + 1)

    def address(self, route: int) -> str:
        return "{host}:{port}".format_map(self._settings[route % len(self)])

    def connection(self, route: int, timeout: float, protocol: int = 2) -> redis.Connection:
        """The user's socket timeouts are overruled: a longer one would let a frozen node use up a read's whole time."""
        settings: dict[str, Any] = self._settings[route % len(self)] | {"socket_timeout": timeout, "socket_connect_timeout": timeout}
        kind = redis.SSLConnection if settings.pop("ssl") else redis.Connection
        return kind(**settings, protocol=protocol)

    def async_connection(self, route: int) -> redis.asyncio.Connection:
        settings: dict[str, Any] = self._settings[route % len(self)] | {"socket_timeout": None, "socket_connect_timeout": None}
        kind = redis.asyncio.SSLConnection if settings.pop("ssl") else redis.asyncio.Connection
        return kind(**settings, protocol=2)


def settings_of(address: str, options: dict[str, Any]) -> dict[str, Any]:
    url = address if "://" in address else f"redis://{address}"
    try:
        parts = parse_url(url)
    except ValueError:
        parts = {}
    # The message leaves the address out, which may hold a password.
    if "host" not in parts:
        raise ConfigurationError("an address must be host:port, or a redis:// or rediss:// URL; pass several as a list")
    settings = {"port": 6379, "ssl": False, **options, **parts}
    if settings.pop("connection_class", None) is redis.SSLConnection:
        settings["ssl"] = True
    if settings["ssl"]:
        # Before version 6, redis-py would accept a certificate for any name.
        settings.setdefault("ssl_check_hostname", settings.get("ssl_cert_reqs", "required") not in (None, 0, "none"))
    if database := int(settings.pop("db", 0)):
        raise ConfigurationError(f"the near cache uses database 0, not {database}: keep applications apart by a prefix in their keys")
    if reserved := RESERVED_OPTIONS & settings.keys():
        raise ConfigurationError(f"the near cache sets these options itself: {', '.join(sorted(reserved))}")
    return settings
