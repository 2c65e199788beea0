"""Runs the driver's requests with redis-py. workers.py describes the protocol."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

from redis import Redis, Sentinel
from redis.backoff import ConstantBackoff, NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry

HOST = "127.0.0.1"
MAX_THREADS = 32  # more than the driver has requests under way
clients = {}


def connect(name, ports, password):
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
    options["decode_responses"] = True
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
        return None
    client = clients[name]
    match operation:
        case "set":
            return client.set(key, value)
        case "get":
            return client.get(key)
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
