"""usage: NODE=host:port pytest celery_tasks.py    Celery: tasks through a broker and results in a backend, both in the same server."""

import os
import time

import pytest
from celery import Celery, chain, chord, group
from celery.contrib.testing.worker import start_worker

URL = f"redis://{os.environ['NODE']}"
PATIENCE = 45
app = Celery("tasks", broker=f"{URL}/0", backend=f"{URL}/1")
app.conf.update(broker_connection_retry_on_startup=True, worker_hijack_root_logger=False, task_default_priority=5)


@app.task
def add(*numbers):
    return sum(numbers)


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True, max_retries=3)
def third_time(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.05)
    return self.request.retries


@app.task
def refuse():
    raise ValueError("no")


@pytest.fixture(scope="module", autouse=True)
def worker():
    with start_worker(app, pool="threads", concurrency=4, perform_ping_check=False, loglevel="ERROR", shutdown_timeout=PATIENCE):
        yield


def test_tasks_are_done_and_their_results_kept():
    results = [add.delay(number, 1) for number in range(50)]
    assert [result.get(timeout=PATIENCE) for result in results] == [number + 1 for number in range(50)]
    assert results[0].successful() is True
    results[0].forget()


def test_groups_chains_and_chords():
    assert group(add.s(number, number) for number in range(5))().get(timeout=PATIENCE) == [0, 2, 4, 6, 8]
    assert chain(add.s(1, 2), add.s(3), add.s(4))().get(timeout=PATIENCE) == 10
    assert chord(add.s(number, 1) for number in range(10))(total.s()).get(timeout=PATIENCE) == 55


def test_what_fails_is_tried_again_or_told():
    assert third_time.delay().get(timeout=PATIENCE) == 2
    failed = refuse.delay()
    assert repr(failed.get(timeout=PATIENCE, propagate=False)) == "ValueError('no')"
    assert failed.state == "FAILURE"


def test_a_task_waits_for_its_time():
    began = time.monotonic()
    assert add.apply_async((1, 2), countdown=1).get(timeout=PATIENCE) == 3
    assert time.monotonic() - began > 0.9, "it was done early"
