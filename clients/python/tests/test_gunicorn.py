"""A Django site under `gunicorn --preload`. At each fork the master has entries, connections and the cache's threads."""

import json
import os
import signal
import socket
import subprocess
import sys
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

from django.core.cache.backends.redis import RedisCache

from fixtures import PATIENCE, eventually, shared_cluster, urls

WORKERS = 2


class Preloaded(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        locations = urls(shared_cluster())
        prefix = uuid.uuid4().hex
        cls.other = RedisCache(locations[0], {"KEY_PREFIX": prefix})
        environment = os.environ | {"CACHE_LOCATION": ",".join(locations), "CACHE_PREFIX": prefix}
        flags = f"--preload --workers {WORKERS} --threads 4 --keep-alive 600 --log-level error --no-control-socket".split()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            cls.port = listener.getsockname()[1]
            command = [sys.executable, "-m", "gunicorn", *flags, "--bind", f"fd://{listener.fileno()}", "site_under_test"]
            cls.master = subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()])

    @classmethod
    def tearDownClass(cls):
        cls.master.terminate()
        assert cls.master.wait(2 * PATIENCE) == 0

    def setUp(self):
        self.workers = {}
        while len(self.workers) < WORKERS:
            self.connect_to_another_worker()

    def connect(self):
        return HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)

    def connect_to_another_worker(self):
        """A connection stays with the worker that has accepted it, so the known workers are paused meanwhile."""
        connection = self.connect()
        self.addCleanup(connection.close)
        known = list(self.workers)
        try:
            for pid in known:
                os.kill(pid, signal.SIGSTOP)
            pid = self.get(connection, "/session")["worker"]
        finally:
            for paused in known:
                os.kill(paused, signal.SIGCONT)
        self.workers[pid] = connection
        return connection

    def get(self, connection, path, **headers):
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        self.assertEqual(response.status, 200)
        return json.load(response) | {"cookie": response.getheader("Set-Cookie", "").partition(";")[0]}

    def wait_for_all(self, path, wanted, **headers):
        def all_answer():
            answers = [self.get(connection, path, **headers) for connection in self.workers.values()]
            return all(wanted.items() <= answer.items() for answer in answers)

        eventually(f"every worker answers {path} with {wanted}", all_answer)

    def test_each_worker_hits_and_hears_of_changes(self):
        self.assertNotIn(self.master.pid, self.workers)
        self.wait_for_all("/read/greeting", {"value": "from the master", "is_hit": True, "importer": self.master.pid})
        for value in ("first", "second"):
            self.other.set("news", value)
            self.wait_for_all("/read/news", {"value": value, "is_hit": True})

    def test_a_worker_that_is_forked_later_does_not_serve_the_entries_of_the_master(self):
        pid, connection = self.workers.popitem()
        connection.close()
        os.kill(pid, signal.SIGTERM)
        eventually("the worker has ended", lambda: not is_running(pid))
        successor = self.connect_to_another_worker()
        self.addCleanup(self.other.set, "greeting", "from the master", None)
        self.other.set("greeting", "changed")
        self.assertEqual(self.get(successor, "/read/greeting")["value"], "changed")
        self.wait_for_all("/read/greeting", {"value": "changed", "is_hit": True})

    def test_concurrent_requests_get_their_own_replies(self):
        def visit(connection):
            counts = []
            with closing(connection):
                for _ in range(10):
                    text = uuid.uuid4().hex
                    self.assertEqual(self.get(connection, f"/echo/{text}")["value"], text)
                    counts.append(self.get(connection, "/count")["value"])
            return counts

        connections = [*self.workers.values(), self.connect(), self.connect()]
        with ThreadPoolExecutor(len(connections)) as threads:
            counts = [count for visited in threads.map(visit, connections) for count in visited]
        self.assertEqual(sorted(counts), list(range(1, 10 * len(connections) + 1)))

    def test_a_page_is_rendered_by_one_worker_for_all(self):
        first, second = self.workers.values()
        page = self.get(first, "/page")
        self.assertEqual([self.get(first, "/page"), self.get(second, "/page")], [page, page])

    def test_a_session_begins_and_ends_in_all_workers(self):
        first, second = self.workers.values()
        cookie = self.get(first, "/session?login=ada")["cookie"]
        self.assertEqual(self.get(second, "/session", cookie=cookie)["value"], "ada")
        self.wait_for_all("/session", {"value": "ada"}, cookie=cookie)
        self.get(second, "/session?logout", cookie=cookie)
        self.wait_for_all("/session", {"value": None}, cookie=cookie)


def is_running(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
