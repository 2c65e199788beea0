def pytest_addoption(parser):
    parser.addoption("--update", action="store_true", help="first add the server's new names to released.txt")
