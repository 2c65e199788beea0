"""Runs the driver's requests with redis-py. workers.py describes the protocol."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

from redis import Redis, Sentinel
from redis.backoff import ConstantBackoff, NoBackoff
from redis.cache import CacheConfig, DefaultCache
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry

HOST = "127.0.0.1"
MAX_THREADS = 32  # more than the driver has requests under way
clients = {}
# Caching clients are not shared between threads, and only one of the driver's loops uses them.
caching = {}


class CachingClient:
    """Reads through redis-py's own cache, and counts the reads that it has answered."""

    def __init__(self, name, ports, password):
        self.cache = DefaultCache(CacheConfig(max_size=10_000))
        self.client = connect(name, ports, password, protocol=3, cache=self.cache)
        self.hits = 0

    def entry(self, key):
        return next((entry for known, entry in self.cache.collection.items() if key in known.redis_keys), None)

    def get(self, key):
        before = self.entry(key)
        value = self.client.get(key)
        self.hits += before is not None and before is self.entry(key)
        return value


def connect(name, ports, password, **further):
    _, port, settings = name.split("/")
    addresses = [(HOST, int(number)) for number in ports.split(",")]
    options = {}
    sentinel_kwargs = {}
    if settings == "manual":
        # recipe: redis-py
        timeouts = {"socket_timeout": 1, "socket_connect_timeout": 1}
        options = {**timeouts, "retry": Retry(ConstantBackoff(0.1), 10)}  # for RedisCluster and Redis
        sentinel_kwargs = {**timeouts, "retry": Retry(NoBackoff(), 0)}  # for Sentinel, and for its master_for
        # end of recipe
    options.update(further, decode_responses=True)
    if password:
        options.update(password=password, ssl=True)
        sentinel_kwargs["ssl"] = True
    if port == "cluster":
        return RedisCluster(startup_nodes=[ClusterNode(*address) for address in addresses], **options)
    if port == "sentinel":
        return Sentinel(addresses, sentinel_kwargs=sentinel_kwargs).master_for("mymaster", **options | sentinel_kwargs)
    return Redis(*addresses[0], **options)


def call(name, operation, key, value):
    if operation == "open":
        clients[name] = connect(name, key, value)
        if name.startswith("redis-py-cache/"):
            caching[name] = CachingClient(name, key, value)
        return None
    client = clients[name]
    match operation:
        case "set" | "put":
            return client.set(key, value)
        case "get":
            return client.get(key)
        case "cached":
            return caching[name].get(key)
        case "hits":
            return str(caching[name].hits)
        case "delete":
            return client.delete(key)
        case "list":
            return " ".join(client.scan_iter(key, count=10_000))
    raise ValueError(operation)


def serve(number, *request):
    try:
        reply = f"ok\t{call(*request) or ''}"
    except Exception as error:  # noqa: BLE001 (the driver judges whatever the library raises)
        reply = "error\t" + " ".join(f"{type(error).__name__}: {error}".split())
    os.write(sys.stdout.fileno(), f"{number}\t{reply}\n".encode())


threads = ThreadPoolExecutor(MAX_THREADS)
for line in sys.stdin:
    threads.submit(serve, *line.rstrip("\n").split("\t"))
os._exit(0)  # A thread may be waiting for a server that is gone.
