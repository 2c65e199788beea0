"""What RQ's workers call; they import it by its name."""

import os

from redis import Redis

HOST, PORT = os.environ["NODE"].split(":")
DATABASE = int(os.environ.get("QUEUE_DATABASE", "0"))


def double(number):
    return 2 * number


def fail_until(key, times):
    if Redis(HOST, int(PORT), DATABASE).incr(key) < times:
        raise ValueError("not yet")
    return "done"
