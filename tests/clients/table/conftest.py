from pathlib import Path

import cells


def pytest_addoption(parser):
    choices = {"server": cells.SERVERS, "event": cells.EVENTS, "client": [*cells.LANGUAGES], "port": cells.PORTS, "settings": cells.SETTINGS}
    for name, values in choices.items():
        parser.addoption(f"--{name}", nargs="+", choices=values, default=values)
    parser.addoption("--shards", nargs="+", type=int, choices=cells.SHARDS, default=cells.SHARDS)
    parser.addoption("--results", type=Path, metavar="DIR", help="keep the results there, for `run --report`")
