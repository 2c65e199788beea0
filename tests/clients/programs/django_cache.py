"""usage: NODE=host:port OTHER_NODE=host:port django_cache.py    Django's cache: one instance writes, one at another node reads.
As ../failover.py wants a loop."""

import os

from django.conf import settings
from django.core.cache import caches
from looping import loop

BACKEND = "django.core.cache.backends.redis.RedisCache"
LOCATIONS = {name: f"redis://{os.environ[name]}/0?socket_timeout=30" for name in ("NODE", "OTHER_NODE")}
settings.configure(CACHES={name: {"BACKEND": BACKEND, "LOCATION": location} for name, location in LOCATIONS.items()})
writer, reader = caches["NODE"], caches["OTHER_NODE"]
turns = []


def step(turn):
    pages = {f"page:{number}": {"turn": turn} for number in range(10)}
    turns.append(turn)
    writer.set_many(pages, timeout=300)
    found = [reader.get_many(pages), writer.incr("visits"), reader.get("visits"), writer.add(f"once:{turn}", turn), reader.touch("page:0")]
    writer.delete_many(pages)
    found.append(reader.get_many(pages))
    return None if found == [pages, turn + 1, turn + 1, True, True, {}] else f"turn {turn} finds {found}"


writer.set("visits", 0)
loop(step, lambda: [f"once:{turn} is gone" for turn in turns if reader.get(f"once:{turn}") != turn])
