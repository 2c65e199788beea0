"""Answers the requests that tests/recipes/application.py describes."""

import sys


def serve(**operations):
    for line in sys.stdin:
        operation, argument = line.split()
        try:
            print("ok", operations[operation](argument), flush=True)
        except Exception as error:  # noqa: BLE001 (the test judges every error)
            print("error", repr(error).replace("\n", " "), flush=True)
