"""The addresses, and which of them is in use."""

import random
from collections.abc import Sequence
from typing import Any

import redis
import redis.asyncio
from redis.connection import parse_url

from ._errors import ConfigurationError

# redis-py's own retries would repeat writes, and its health checks would take a push for their reply.
RESERVED_OPTIONS = {"decode_responses", "encoding", "health_check_interval", "protocol", "retry", "retry_on_error", "retry_on_timeout"}
# The longest pause before a new connection grows by so many seconds with each failure.
RECONNECT_PAUSE = 0.1
MAX_RECONNECT_PAUSE = 0.75
# The application may have seeded `random`, and forks may share its state.
CHANCE = random.SystemRandom()


class Nodes:
    """A route is a number that names an address. It rises at each failure, which also retires the connections of earlier routes:
    behind a load balancer any of them may lead to the node that has failed."""

    def __init__(self, addresses: str | Sequence[str], options: dict[str, Any]) -> None:
        self.route = 0
        self._settings = [settings_of(address, options) for address in ([addresses] if isinstance(addresses, str) else addresses)]
        if not self._settings:
            raise ConfigurationError("at least one address is needed")
        self.database: int = self._settings[0]["db"]
        if any(settings["db"] != self.database for settings in self._settings):
            raise ConfigurationError("all addresses must name the same database")
        for route in range(len(self)):
            try:
                self.connection(route, timeout=1)
            except (TypeError, redis.RedisError) as error:
                raise ConfigurationError(f"redis-py does not take the options for {self.address(route)}: {error}") from error

    def __len__(self) -> int:
        return len(self._settings)

    def shuffle(self) -> None:
        """Each process has its own order, so a fleet spreads over the nodes, also when one dies."""
        self._settings = CHANCE.sample(self._settings, len(self))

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


def reconnect_pause(failures: int, chance: float) -> float:
    """`chance`, from 0 to 1, keeps the processes that have lost one node from arriving at the others together."""
    return chance * min((failures + 1) * RECONNECT_PAUSE, MAX_RECONNECT_PAUSE)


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
    settings["db"] = database_of(settings.get("db", 0))
    if database_of(options.get("db", settings["db"])) != settings["db"]:
        raise ConfigurationError(f"an address names database {settings['db']}, and the option db another: remove one of them")
    if reserved := RESERVED_OPTIONS & settings.keys():
        raise ConfigurationError(f"the near cache sets these options itself: {', '.join(sorted(reserved))}")
    return settings


def database_of(number: object) -> int:
    if not str(number).isdecimal():
        raise ConfigurationError(f"db must be a whole number from 0, not {number!r}")
    return int(str(number))
