def pytest_addoption(parser):
    parser.addoption("--with", dest="other", metavar="PROGRAM", default="redis-server", help="the other server of test_exchange.py")
    parser.addoption("--valkey", metavar="PROGRAM", help="the other server of test_backups.py (default: the Valkey of scripts/bench)")
    parser.addoption("--redis8", metavar="PROGRAM", help="the same, if it is a Redis 8")
