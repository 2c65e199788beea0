"""A Django site that keeps a visitor's name in the session, and the greeting in the cache."""

import os

import django
from django.core.cache import cache, caches
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from serving import serve


def log_in(request, name):
    cache.set_many({f"salutation:{name}": "Hello", f"name:{name}": name}, timeout=3600)
    assert caches["sessions"].get(f"name:{name}") is None, "cache.clear() would end the sessions"
    request.session["name"] = name
    return HttpResponse()


def greet(request):
    # Django's sessions take a failed read for a missing session, so a failure must not pass for a lost write.
    if "name" not in request.session and caches["sessions"].has_key(request.session.cache_key_prefix + request.COOKIES["sessionid"]):
        raise ConnectionError("the session exists, but could not be read")
    name = request.session.get("name")
    return HttpResponse(", ".join(cache.get_many([f"salutation:{name}", f"name:{name}"]).values()))


def write(name):
    return Client().post(f"/login/{name}").cookies["sessionid"].value


def read(session):
    return Client().get("/", headers={"cookie": f"sessionid={session}"}).content.decode()


urlpatterns = [path("login/<name>", log_in), path("", greet)]
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
serve(write=write, read=read)
