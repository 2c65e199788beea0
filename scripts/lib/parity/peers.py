"""The servers that these sections measure beside."""

from conda_servers import REDIS_8, VALKEY_9, install_server
from sections import Row, Setup
from servers import Kind, RedisKind


def redis_8() -> Kind | None:
    return RedisKind("redis 8", REDIS_8) if install_server(REDIS_8) else None


def valkey_9(setup: Setup) -> Kind | None:
    return RedisKind("valkey", setup.valkey or VALKEY_9) if setup.valkey or install_server(VALKEY_9) else None


def not_installed() -> Row:
    return Row("not measured", {}, {}, notes=["Redis 8 or Valkey 9 could not be installed from conda-forge, which takes micromamba"])
