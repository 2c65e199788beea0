"""Servers and a base class for the tests. The shared servers start at their first use, and end with the process."""

import asyncio
import atexit
import functools
import inspect
import logging
import os
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis
from slotcast_near_cache import AsyncNearCache, NearCache

from clusters import SingleNode, SlotcastCluster
from waiting import wait_until

IS_LONG = "NEAR_CACHE_LONG" in os.environ
# Seconds after which something that must happen counts as missing.
PATIENCE = 30

logging.getLogger("slotcast_near_cache").addHandler(logging.NullHandler())


def until_exit(server):
    server.__enter__()
    owner = os.getpid()
    atexit.register(lambda: os.getpid() == owner and server.__exit__())
    return server


@functools.cache
def shared_cluster():
    """Three nodes and three shards. A test that harms it heals it."""
    cluster = until_exit(SlotcastCluster(plain=True, own_session=True))
    cluster.wait_all_home()
    return cluster


@functools.cache
def shared_node():
    return until_exit(SingleNode("slotcast"))


def url(port):
    return f"redis://127.0.0.1:{port}"


def urls(cluster):
    return [url(cluster.standalone_port(node)) for node in range(1, cluster.nodes + 1)]


def eventually(what, condition):
    wait_until(what, condition, PATIENCE)


@functools.cache
def event_loop():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


class Blocking:
    """An AsyncNearCache with NearCache's interface, so that one test checks both."""

    def __init__(self, *args, **options):
        self.cache = AsyncNearCache(*args, **options)

    def __getattr__(self, name):
        async def call(*args, **options):
            args = [functools.partial(asyncio.to_thread, arg) if callable(arg) else arg for arg in args]
            result = getattr(self.cache, name)(*args, **options)
            return await result if inspect.isawaitable(result) else result

        return lambda *args, **options: asyncio.run_coroutine_threadsafe(call(*args, **options), event_loop()).result()


class Gate:
    """A loader that returns or raises its outcome when the test lets it."""

    def __init__(self, outcome):
        self.outcome = outcome
        self.calls = 0
        self.opened = threading.Event()

    def __call__(self):
        self.calls += 1
        assert self.opened.wait(PATIENCE)
        if isinstance(self.outcome, BaseException):
            raise self.outcome
        return self.outcome


class Case(unittest.TestCase):
    """Gives each test a `key` of its own, and `other`, a plain client of the server at `port`."""

    kind = NearCache
    # A stall of the machine then neither ends hits nor fails a call.
    is_patient = True

    def server_port(self):
        return int(os.environ.get("NEAR_CACHE_PORT") or shared_cluster().standalone_port(1))

    def setUp(self):
        self.key = uuid.uuid4().hex
        self.port = self.server_port()
        self.other = self.client(self.port)
        self.threads = self.entered(ThreadPoolExecutor(16))

    def entered(self, manager):
        value = manager.__enter__()
        self.addCleanup(manager.__exit__, None, None, None)
        return value

    def client(self, port):
        return self.entered(redis.Redis("127.0.0.1", port, protocol=2, socket_timeout=PATIENCE))

    def cache(self, addresses=None, **options):
        if self.is_patient:
            options = {"max_staleness": 2 * PATIENCE, "timeout": PATIENCE} | options
        cache = self.kind(addresses or url(self.port), **options)
        self.addCleanup(cache.close)
        return cache

    def wait_near(self, cache, key, value):
        eventually(f"{key} is a hit with {value!r}", lambda: cache.read(key) == (value, "near"))

    def wait_heard(self, cache, key):
        """Until the cache has heard the key's changes so far, as a later change in its slot proves."""
        witness = f"{{{key}}}{uuid.uuid4().hex}"
        self.wait_near(cache, witness, None)
        self.other.set(witness, 1)
        self.wait_near(cache, witness, 1)

    def start_load(self, cache, outcome):
        gate = Gate(outcome)
        result = self.threads.submit(cache.get_or_load, self.key, gate)
        self.addCleanup(gate.opened.set)
        eventually("the loader runs", lambda: gate.calls)
        return gate, result
