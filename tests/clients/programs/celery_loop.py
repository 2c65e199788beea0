"""usage: NODE=host:port OTHER_NODE=host:port celery_loop.py    Celery with its broker at one node and its results at another.
SENTINELS=host:port,... celery_loop.py sentinel    Both at the master that these name. As ../failover.py wants a loop."""

import os
import sys
from collections import Counter

import celery.exceptions
import kombu.exceptions
import redis.exceptions
from celery import Celery
from celery.contrib.testing.worker import start_worker
from looping import at_last, loop

BY_SENTINEL = sys.argv[1:] == ["sentinel"]
# A task that a dying master has handed out may never arrive, as on Redis: then it is not waited for long.
PATIENCE = 3 if BY_SENTINEL else 15
AT_ONCE = 3

if BY_SENTINEL:
    broker, backend = (";".join(f"sentinel://{node}/{database}" for node in os.environ["SENTINELS"].split(",")) for database in (2, 3))
    master = {"master_name": "mymaster"}
    app = Celery("loop", broker=broker, backend=backend, broker_transport_options=master, result_backend_transport_options=master)
else:
    app = Celery("loop", broker=f"redis://{os.environ['NODE']}/0", backend=f"redis://{os.environ['OTHER_NODE']}/1")
app.conf.update(broker_connection_retry_on_startup=True, worker_hijack_root_logger=False)
sent, runs = [], Counter()


@app.task
def double(number):
    runs[number] += 1
    return 2 * number


def step(turn):
    numbers = range(turn * AT_ONCE, (turn + 1) * AT_ONCE)
    sent.extend(numbers)
    found = [result.get(timeout=PATIENCE) for result in [double.delay(number) for number in numbers]]
    return None if found == [2 * number for number in numbers] else f"{numbers} doubled are {found}"


def not_once():
    return [f"task {number} ran {runs[number]} times" for number in sent if runs[number] != 1]


def not_followed():
    errors = (celery.exceptions.TimeoutError, kombu.exceptions.OperationalError, redis.exceptions.ConnectionError)
    found = at_last(lambda: double.delay(-1).get(timeout=PATIENCE), errors)
    return [] if found == -2 else [f"the last task gives {found}"]


with start_worker(app, pool="threads", concurrency=AT_ONCE, perform_ping_check=False, loglevel="ERROR"):
    loop(step, not_followed if BY_SENTINEL else not_once)
