"""The settings of a minimal Django site. The test appends a recipe."""

SECRET_KEY = "public"
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "__main__"
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
