"""The same calls go to SlotcastCache on slotcast and to Django's RedisCache on Redis. Results, stored bytes and TTLs must agree."""

import asyncio
import datetime
import decimal
import functools
import inspect
import itertools
import json
import random

import redis
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.cache.backends.redis import RedisCache
from slotcast_near_cache import RefusedError
from slotcast_near_cache.django import NEAR_CACHES, SlotcastCache

from clusters import SingleNode, SlotcastCluster
from fixtures import IS_LONG, Case, event_loop, shared_node, until_exit, url

KEYS = ["a", "b", "{tag}c", "ключ", 7]
VALUES = [0, -5, 2**53 + 1, 2**63 - 1, 10**30, True, None, 1.5, "", "12", "é", b"", b"\xff\x00", [1, {"a": (2,)}]]
VALUES += [decimal.Decimal("1.10"), datetime.date(2020, 2, 29)]
# TTLs are compared in whole hours, so the time that the test takes does not count.
HOUR = 3600
TIMEOUTS = [DEFAULT_TIMEOUT, None, 0, -1, 0.5, 2 * HOUR + 0.5]
METHODS = [name for name in vars(BaseCache) if hasattr(BaseCache, f"a{name}")]
ROUNDS = 100 if IS_LONG else 12


class Reference(RedisCache):
    def touch(self, key, timeout=DEFAULT_TIMEOUT, version=None):
        """RedisCache returns False for a key that exists without a TTL, against the contract of BaseCache."""
        return super().touch(key, timeout, version) or (timeout is None and self.has_key(key, version))


class JsonSerializer:
    dumps = staticmethod(json.dumps)
    loads = staticmethod(json.loads)


@functools.cache
def real_redis():
    return until_exit(SingleNode("redis"))


def tearDownModule():
    while NEAR_CACHES:
        NEAR_CACHES.pop()[1].close()


def outcome(method, *arguments, **options):
    """As text, which tells True from 1 and shows a dict's order."""
    try:
        result = method(*arguments, **options)
        return repr(asyncio.run_coroutine_threadsafe(result, event_loop()).result() if inspect.isawaitable(result) else result)
    except ValueError:
        return "ValueError"
    except (RefusedError, redis.ResponseError):
        return "refused"


def contents(client):
    keys = client.keys()
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.get(key).ttl(key)
    replies = pipeline.execute()
    return {key: (data, ttl if ttl < 0 else round(ttl / HOUR)) for key, data, ttl in zip(keys, replies[::2], replies[1::2])}


def random_arguments(chance, method):
    choices = {
        "key": chance.choice(KEYS),
        "keys": chance.choices(KEYS, k=chance.randrange(6)),
        "value": chance.choice(VALUES),
        "default": chance.choice([*VALUES, dict, list]),
        "data": {key: chance.choice(VALUES) for key in chance.sample(KEYS, chance.randrange(6))},
        "timeout": chance.choice([*TIMEOUTS, DEFAULT_TIMEOUT, None]),
        "delta": chance.choice([1, -1, 0, 3]),
        "version": chance.choice([None, None, None, 1, 2]),
    }
    return {name: choices[name] for name in inspect.signature(getattr(BaseCache, method)).parameters if name in choices}


class ThreeShards(Case):
    def setUp(self):
        super().setUp()
        self.redis = self.client(real_redis().port)
        self.configure()

    def configure(self, **params):
        params = {"TIMEOUT": HOUR, **params}
        self.ours = SlotcastCache(url(self.port), params)
        self.theirs = Reference(url(real_redis().port), params)
        self.compare("clear")

    def compare(self, method, *arguments, prefix="", **options):
        """With the prefix "a", our async method must do what their blocking one does."""
        call = f"{prefix}{method} {arguments} {options}"[:200]
        wanted = outcome(getattr(self.theirs, method), *arguments, **options)
        self.assertEqual(outcome(getattr(self.ours, prefix + method), *arguments, **options), wanted, call)
        self.assertEqual(contents(self.other), contents(self.redis), call)

    def test_random_calls_of_every_method(self):
        self.assertLessEqual({"add", "get_or_set", "decr_version", "clear", "close"}, set(METHODS))
        chance = random.Random(1)
        for number in range(ROUNDS):
            self.compare("set_many", {key: chance.choice(VALUES[:6]) for key in KEYS})
            methods = [method for method in chance.sample(METHODS, len(METHODS)) if method != "clear" or number % 5 == 0]
            for method in methods:
                self.compare(method, prefix="a" * (number % 2), **random_arguments(chance, method))
                self.assertEqual(outcome(self.ours.get_many, KEYS), outcome(self.theirs.get_many, KEYS), f"after {method}")

    def test_every_timeout_for_keys_that_are_absent_persistent_or_expiring(self):
        for timeout, before in itertools.product(TIMEOUTS, [0, None, 3 * HOUR]):
            self.compare("set_many", dict.fromkeys("abcde", "old"), before)
            self.compare("set", "a", "new", timeout)
            self.compare("add", "b", "new", timeout)
            self.compare("touch", "c", timeout)
            self.compare("get_or_set", "d", "new", timeout)
            self.compare("set_many", {"e": "new"}, timeout)
            self.compare("get_many", "abcde")

    def test_every_kind_of_value(self):
        for value in VALUES:
            self.compare("set", "a", value, 2 * HOUR)
            self.compare("get", "a", "default")
            self.compare("__contains__", "a")
            self.compare("incr", "a", 2, prefix="a")

    def test_many_keys(self):
        self.compare("set_many", {number: [number] for number in range(300)})
        self.compare("delete_many", range(20, 290))
        self.compare("get_many", range(310))

    def test_settings(self):
        settings = [{"TIMEOUT": None}, {"TIMEOUT": 0}, {"KEY_PREFIX": "shop", "VERSION": 3}, {"KEY_FUNCTION": "{2}/{0}".format}]
        settings += [{"OPTIONS": {"serializer": each}} for each in (JsonSerializer, JsonSerializer(), f"{__name__}.JsonSerializer")]
        for params in settings:
            self.configure(**params)
            self.compare("set", "a", ("é", 1))
            self.compare("add", "b", 1)
            self.compare("get_many", "ab")


class OneShard(ThreeShards):
    """A single node; with --long, three replicas."""

    @classmethod
    def setUpClass(cls):
        if IS_LONG:
            cls.cluster = SlotcastCluster("--cluster-shards 1", plain=True, own_session=True)
            cls.addClassCleanup(cls.cluster.stop)
            cls.cluster.start()

    def server_port(self):
        return self.cluster.standalone_port(2) if IS_LONG else shared_node().port
