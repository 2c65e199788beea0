"""A base class for the tests of the Django backend."""

from slotcast_near_cache.django import NEAR_CACHES, SlotcastCache

from fixtures import PATIENCE, Case, eventually, url

PATIENT = {"max_staleness": 2 * PATIENCE, "timeout": PATIENCE}


class BackendCase(Case):
    def tearDown(self):
        while NEAR_CACHES:
            NEAR_CACHES.pop()[1].close()

    def backend(self, location=None, **options):
        return SlotcastCache(location or url(self.port), {"KEY_PREFIX": self.key, "OPTIONS": options})

    def wait_hit(self, cache, key, value):
        eventually(f"{key} is a hit with {value!r}", lambda: cache.get(key) == value and cache.near_cache.peek(cache.make_key(key)))
