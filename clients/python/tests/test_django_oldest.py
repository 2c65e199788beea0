"""Runs the backend's tests again with the oldest series of Django that the package allows."""

import os
import subprocess
import sys
import unittest

import pytest
from test_versions import installed

MODULES = ["test_django", "test_django_guarantees", "test_django_redis.Shared", "test_django_parity", "test_gunicorn"]


class Oldest(unittest.TestCase):
    @pytest.mark.long
    def test_django_4_2(self):
        environment = os.environ | {"PYTHONPATH": os.pathsep.join([installed("django==4.2.26"), os.environ["PYTHONPATH"]])}
        del environment["NEAR_CACHE_LONG"]
        command = [sys.executable, "-m", "unittest", *MODULES]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
