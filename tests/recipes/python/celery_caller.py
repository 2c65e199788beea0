"""Starts a Celery worker on the recipe's tasks.py, and calls its task."""

import subprocess
import sys

from serving import serve
from tasks import app, greet


def write(name):
    result = greet.delay(name)
    result.get(timeout=30)
    return result.id


def read(task):
    return app.AsyncResult(task).result


subprocess.Popen([sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency=1"], stdin=subprocess.DEVNULL, stdout=sys.stderr)
serve(write=write, read=read)
