from pathlib import Path

import cells


def pytest_addoption(parser):
    choices = {"server": cells.SERVERS, "event": cells.EVENTS + cells.PARTITIONS, "client": [*cells.ALL_LANGUAGES],
               "port": cells.PORTS, "settings": cells.SETTINGS}
    for name, values in choices.items():
        parser.addoption(f"--{name}", nargs="+", choices=values, default=values)
    shards = (*cells.SHARDS, cells.MANY_NODES)
    parser.addoption("--shards", nargs="+", type=int, choices=shards, default=shards)
    parser.addoption("--results", type=Path, metavar="DIR", help="keep the results there, for `run --report`")
