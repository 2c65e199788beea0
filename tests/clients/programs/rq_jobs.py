"""usage: NODE=host:port pytest rq_jobs.py    RQ: functions that other processes call, from queues in lists and sorted sets.
As a program it is a loop, as ../failover.py wants it; the worker is then at OTHER_NODE=host:port."""

import os
import subprocess
import sys
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest
from redis import Redis
from rq import Queue, Retry
from rq.job import JobStatus
from rq.registry import FailedJobRegistry, FinishedJobRegistry

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "scripts/lib"))
from looping import loop
from rq_functions import double, fail_until
from waiting import wait_until

HOST, PORT = os.environ["NODE"].split(":")
DATABASE = int(os.environ.get("QUEUE_DATABASE", "0"))
REDIS = Redis(HOST, int(PORT), DATABASE, socket_timeout=30)
OVER = (JobStatus.FINISHED, JobStatus.FAILED)


def wait_for(*jobs):
    wait_until("the jobs are over", lambda: all(job.get_status() in OVER for job in jobs), 45, pause=0.02, tolerated=())


def test_jobs_are_done_and_their_results_kept():
    high, low = Queue("high", connection=REDIS), Queue("low", connection=REDIS)
    jobs = [queue.enqueue(double, number) for number in range(10) for queue in (low, high)]
    wait_for(*jobs)
    assert [job.return_value() for job in jobs] == [2 * number for number in range(10) for _ in "ab"]
    assert (len(high), len(FinishedJobRegistry(queue=low))) == (0, 10)


def test_what_fails_is_tried_again_and_kept():
    queue = Queue("low", connection=REDIS)
    again = queue.enqueue(fail_until, "again", 3, retry=Retry(max=2))
    never = queue.enqueue(fail_until, "never", 9, retry=Retry(max=1))
    wait_for(again, never)
    assert (again.get_status(), never.get_status()) == (JobStatus.FINISHED, JobStatus.FAILED)
    assert FailedJobRegistry(queue=queue).get_job_ids() == [never.id]


def test_jobs_wait_for_others_and_for_their_time():
    queue = Queue("low", connection=REDIS)
    later, much_later = (queue.enqueue_in(timedelta(seconds=seconds), double, 3) for seconds in (1, 3600))
    second = queue.enqueue(double, 2, depends_on=queue.enqueue(double, 1))
    wait_for(second, later)
    assert (second.return_value(), later.return_value()) == (4, 6)
    assert much_later.get_status() == JobStatus.SCHEDULED
    assert much_later.id in queue.scheduled_job_registry.get_job_ids()


def keep_working():
    """Has jobs done, each of which counts its runs."""
    queue, counters = Queue("low", connection=REDIS), []

    def step(turn):
        counters.append(f"rq-runs:{turn}")
        job = queue.enqueue(fail_until, counters[-1], 1)
        wait_for(job)
        return None if job.return_value() == "done" else f"job {turn} is {job.get_status()}"

    return loop(step, lambda: [f"{key} is {runs}" for key, runs in zip(counters, REDIS.mget(counters)) if runs != b"1"])


@contextmanager
def running_worker():
    node = os.environ.get("OTHER_NODE", os.environ["NODE"])
    words = ["worker", "--with-scheduler", "--quiet", "--url", f"redis://{node}/{DATABASE}", "high", "low"]
    worker = subprocess.Popen([Path(sys.executable).with_name("rq"), *words], stdout=sys.stderr, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(worker.pid, 9)
        worker.wait()


@pytest.fixture(scope="module", autouse=True)
def worker():
    with running_worker():
        yield


if __name__ == "__main__":
    with running_worker():
        keep_working()
