"""Prepares the environment, from which the programs that the tests start get their imports and --long."""

import os

FOLDERS = ("clients/python/src", "clients/python/tests", "scripts/lib")


def pytest_configure(config):
    os.environ["PYTHONPATH"] = os.pathsep.join(str(config.rootpath / folder) for folder in FOLDERS)
    if config.option.long:
        os.environ["NEAR_CACHE_LONG"] = "1"
