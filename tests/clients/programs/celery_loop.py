"""usage: NODE=host:port OTHER_NODE=host:port QUEUE_DATABASE=1 celery_loop.py    Celery with its broker at one node and its results at another.
SENTINELS=host:port,... celery_loop.py sentinel    Both at the master that these name. As ../failover.py wants a loop."""

import contextlib
import os
import socket
import sys
from collections import Counter

import celery.exceptions
import kombu.exceptions
import redis.exceptions
from celery import Celery
from celery.contrib.testing.worker import start_worker
from looping import at_last, loop
from redis.backoff import NoBackoff
from redis.retry import Retry

BY_SENTINEL = sys.argv[1:] == ["sentinel"]
PATIENCE = 45
# A task that a dying master has handed out may never arrive, as on Redis: then it is not waited for long.
PATIENCE_AFTER_THE_KILL = 3
AT_ONCE = 3

if BY_SENTINEL:
    broker, backend = (";".join(f"sentinel://{node}/{database}" for node in os.environ["SENTINELS"].split(",")) for database in (2, 3))
    # By default redis-py tries a dead Sentinel for seconds before it asks the next, in each of Celery's pools.
    master = {"master_name": "mymaster", "sentinel_kwargs": {"retry": Retry(NoBackoff(), 0)}}
    app = Celery("loop", broker=broker, backend=backend, broker_transport_options=master, result_backend_transport_options=master)
else:
    broker = f"redis://{os.environ['NODE']}/{os.environ['QUEUE_DATABASE']}"
    app = Celery("loop", broker=broker, backend=f"redis://{os.environ['OTHER_NODE']}/1")
app.conf.update(broker_connection_retry_on_startup=True, worker_hijack_root_logger=False)
sent, runs = [], Counter()


@app.task
def double(number):
    runs[number] += 1
    return 2 * number


def first_sentinel_lives():
    host, port = os.environ["SENTINELS"].split(",")[0].split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def value_of(result):
    for _ in range(PATIENCE // PATIENCE_AFTER_THE_KILL if BY_SENTINEL else 0):
        with contextlib.suppress(celery.exceptions.TimeoutError):
            return result.get(timeout=PATIENCE_AFTER_THE_KILL)
        if not first_sentinel_lives():
            raise celery.exceptions.TimeoutError
    return result.get(timeout=PATIENCE)


def step(turn):
    numbers = range(turn * AT_ONCE, (turn + 1) * AT_ONCE)
    sent.extend(numbers)
    found = [value_of(result) for result in [double.delay(number) for number in numbers]]
    return None if found == [2 * number for number in numbers] else f"{numbers} doubled are {found}"


def not_once():
    return [f"task {number} ran {runs[number]} times" for number in sent if runs[number] != 1]


def not_followed():
    errors = (celery.exceptions.TimeoutError, kombu.exceptions.OperationalError, redis.exceptions.ConnectionError, redis.exceptions.TimeoutError)
    found = at_last(lambda: value_of(double.delay(-1)), errors)
    return [] if found == -2 else [f"the last task gives {found}"]


with start_worker(app, pool="threads", concurrency=AT_ONCE, perform_ping_check=False, loglevel="ERROR", shutdown_timeout=PATIENCE):
    loop(step, not_followed if BY_SENTINEL else not_once)
