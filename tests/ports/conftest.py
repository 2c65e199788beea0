def pytest_addoption(parser):
    parser.addoption("--commands", nargs="+", metavar="PATTERN", help="for batches: only these commands and shapes; * is a wildcard")
    parser.addoption("--seeds", type=int, help="for pipelines and transactions: how many seeds each case takes, from --seed on")
