"""A hit beside redis-py's GET and a hit of its client-side cache, and Django views beside Django's Redis backend.

  clients/python/tests/run python clients/python/bench/hits.py

One thread reads 1,000 keys in turn, from single nodes on loopback. The peers take turns, and each figure is the median of the rounds,
by the wall clock. Views are called through Django's WSGI handler, without an HTTP server. Exits with 1 if a goal is missed.
"""

import argparse
import asyncio
import io
import itertools
import json
import platform
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

import django
import redis
from django.conf import settings
from django.core.cache import caches
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.cache import cache_page
from redis.cache import CacheConfig
from redis.utils import HIREDIS_AVAILABLE
from slotcast_near_cache import AsyncNearCache, NearCache

from clusters import SingleNode

KEYS = [f"product:{number}" for number in range(1000)]
PRODUCT = {"name": "Desk lamp", "cents": 2490, "tags": ["light", "office"], "description": "Adjustable, with a warm LED."}
TTL = 3600
GETS_PER_VIEW = 5
REQUESTS_PER_BATCH = len(KEYS) // GETS_PER_VIEW
OURS = "NearCache hit"
# How many times as long as our hit each of these must take.
GOALS = {"redis-py GET, slotcast": 20, "redis-py GET, Redis": 20, "redis-py client-side cache hit": 1}

# Does some operations, and returns how many.
Batch = Callable[[], int]

urlpatterns: list[Any] = []


def microseconds(batch: Batch, seconds: float) -> float:
    count = 0
    began = time.perf_counter()
    while not count or time.perf_counter() - began < seconds:
        count += batch()
    return (time.perf_counter() - began) / count * 1e6


def compare(title: str, peers: dict[str, Batch], options: argparse.Namespace) -> dict[str, float]:
    """Prints a table, and returns each peer's time as a multiple of the first one's."""
    samples: dict[str, list[float]] = {name: [] for name in peers}
    order = list(peers)
    for batch in peers.values():
        batch()
    for _ in range(options.rounds):
        for name in order:
            samples[name].append(microseconds(peers[name], options.seconds))
        order.reverse()
    medians = {name: statistics.median(times) for name, times in samples.items()}
    ratios = {name: median / next(iter(medians.values())) for name, median in medians.items()}
    print(f"\n| {title} | median, µs | range | ratio |\n| --- | ---: | ---: | ---: |")
    for name, times in samples.items():
        print(f"| {name} | {medians[name]:.2f} | {min(times):.2f}–{max(times):.2f} | {ratios[name]:.1f} |", flush=True)
    return ratios


def read_all(get: Callable[[str], object]) -> int:
    for key in KEYS:
        assert get(key)
    return len(KEYS)


async def await_all(cache: AsyncNearCache) -> int:
    for key in KEYS:
        assert await cache.get(key)
    return len(KEYS)


def server_reads(client: Any) -> int:
    return client.info("stats")["keyspace_hits"]


def compare_reads(urls: dict[str, str], options: argparse.Namespace) -> dict[str, float]:
    """redis-py returns bytes, and is not charged for decoding them."""
    with ExitStack() as stack:
        clients = {server: stack.enter_context(redis.Redis.from_url(url)) for server, url in urls.items()}
        for client in clients.values():
            client.mset(dict.fromkeys(KEYS, json.dumps(PRODUCT)))
        tracking = stack.enter_context(redis.Redis.from_url(urls["slotcast"], protocol=3, cache_config=CacheConfig()))
        for _ in range(2):
            read_all(tracking.get)
        assert server_reads(clients["slotcast"]) == len(KEYS), "redis-py's cache does not hit"
        cache = stack.enter_context(NearCache(urls["slotcast"]))
        loop = stack.enter_context(closing(asyncio.new_event_loop()))
        async_cache = AsyncNearCache(urls["slotcast"])
        stack.callback(lambda: loop.run_until_complete(async_cache.close()))
        peers: dict[str, Batch] = {
            OURS: partial(read_all, cache.get),
            "AsyncNearCache hit": lambda: loop.run_until_complete(await_all(async_cache)),
            "redis-py client-side cache hit": partial(read_all, tracking.get),
            **{f"redis-py GET, {server}": partial(read_all, client.get) for server, client in clients.items()},
        }
        return compare("one read", peers, options)


def add_views(alias: str) -> None:
    keys = itertools.cycle(KEYS)

    def products(_request: HttpRequest) -> HttpResponse:
        cache = caches[alias]
        return JsonResponse({key: cache.get(key)["name"] for key in itertools.islice(keys, GETS_PER_VIEW)})

    caches[alias].set_many(dict.fromkeys(KEYS, PRODUCT), TTL)
    urlpatterns.append(path(f"{alias}/products", products))
    urlpatterns.append(path(f"{alias}/page", cache_page(TTL, cache=alias)(products)))


def request_all(application: Callable[..., Any], address: str) -> int:
    request = {"REQUEST_METHOD": "GET", "PATH_INFO": address, "HTTP_HOST": "localhost", "wsgi.url_scheme": "http"}
    for _ in range(REQUESTS_PER_BATCH):
        with closing(application({**request, "wsgi.input": io.BytesIO()}, lambda *_: None)) as response:
            assert response.status_code == 200
    return REQUESTS_PER_BATCH


def compare_views(urls: dict[str, str], options: argparse.Namespace) -> None:
    backends: dict[str, dict[str, Any]] = {
        "SlotcastCache": {"BACKEND": "slotcast_near_cache.django.SlotcastCache", "LOCATION": urls["slotcast"]},
        "RedisCache, Redis": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": urls["Redis"]},
        "LocMemCache": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "OPTIONS": {"MAX_ENTRIES": 2 * len(KEYS)}},
    }
    settings.configure(ALLOWED_HOSTS=["localhost"], CACHES=backends, LOGGING_CONFIG=None, ROOT_URLCONF=__name__)
    application = get_wsgi_application()
    for alias in backends:
        add_views(alias)
    for view, title in {"products": f"a view with {GETS_PER_VIEW} gets", "page": "a view under cache_page"}.items():
        compare(title, {alias: partial(request_all, application, f"/{alias}/{view}") for alias in backends}, options)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=0.3, help="of one peer in one round")
    options = parser.parse_args()
    with SingleNode("slotcast") as ours, SingleNode("redis") as theirs:
        urls = {"slotcast": f"redis://127.0.0.1:{ours.port}", "Redis": f"redis://127.0.0.1:{theirs.port}"}
        with redis.Redis.from_url(urls["Redis"]) as client:
            server: Any = client.info("server")
        library = f"redis-py {redis.__version__} {'with' if HIREDIS_AVAILABLE else 'without'} hiredis"
        print(f"Python {platform.python_version()}, {library}, Django {django.get_version()}, Redis {server['redis_version']}")
        ratios = compare_reads(urls, options)
        compare_views(urls, options)
    print()
    for name, goal in GOALS.items():
        print(f"{'met   ' if ratios[name] >= goal else 'MISSED'} {name}: {ratios[name]:.1f} times as long as a hit; the goal is {goal}")
    return 0 if all(ratios[name] >= goal for name, goal in GOALS.items()) else 1


if __name__ == "__main__":
    sys.exit(main())
