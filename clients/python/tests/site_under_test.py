"""A Django site that uses its cache while it is imported: with gunicorn's --preload, that is in the master."""

import os
import uuid

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.cache import cache_page

from fixtures import eventually

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={
        "default": {
            "BACKEND": "slotcast_near_cache.django.SlotcastCache",
            "LOCATION": os.environ["CACHE_LOCATION"],
            "KEY_PREFIX": os.environ["CACHE_PREFIX"],
        }
    },
    LOGGING_CONFIG=None,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)


def answer(value, **more):
    return JsonResponse({"value": value, "worker": os.getpid(), "importer": IMPORTER, **more})


def is_near(key):
    return cache.near_cache.peek(cache.make_key(key)) is not None


def read(_request, key):
    is_hit = is_near(key)
    return answer(cache.get(key), is_hit=is_hit)


def count(_request):
    return answer(cache.incr("count"))


async def echo(_request, text):
    await cache.aset(text, text)
    return answer(await cache.aget(text))


@cache_page(600)
def page(_request):
    return answer(uuid.uuid4().hex)


def session(request):
    if "login" in request.GET:
        request.session["user"] = request.GET["login"]
    if "logout" in request.GET:
        request.session.flush()
    return answer(request.session.get("user"))


urlpatterns = [path("read/<key>", read), path("count", count), path("echo/<text>", echo), path("page", page), path("session", session)]
application = get_wsgi_application()

IMPORTER = os.getpid()
cache.set_many({"greeting": "from the master", "count": 0}, None)
eventually("the importing process has an entry", lambda: cache.get("greeting") and is_near("greeting"))
