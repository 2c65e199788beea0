"""The real clients, and the programs that test each."""

from dataclasses import dataclass, field
from pathlib import Path

from failover import FAULTS
from suites import PYTHON, REDIS_RS

HERE = Path(__file__).resolve().parent
# A Python client's tests have a process of their own, like those of any other client. conftest.py is not for them.
PYTEST = [PYTHON, "-m", "pytest", "--noconftest", "--capture=no", "-p", "no:cacheprovider", "-p", "lines"]
KEYV = ["--prefix", HERE / "keyv"]


@dataclass(eq=False)
class Client:
    """A client library or tool: its programs, and how many commands a fault may cost it."""

    name: str
    folder: str
    commands: list = None
    loop: list = None
    tolerance: dict = field(default_factory=dict)
    knows_one_node: bool = False
    speaks_tls: bool = False
    needs_slotcast: bool = False
    cache: list = None
    replicas: list = None  # reads from replicas
    zones: list = None  # reads in the zone that it is told
    alone: str = "never"  # whether its commands run on a single node: `too`, or `only` there
    brings_cluster: bool = False  # its commands start their own
    last_line: str = ""  # what its commands end with, if they are an example that prints no tests
    plain: list = None  # a loop at the standalone ports of nodes that live
    sentinel: list = None  # a loop at the master that the sentinels name

    def may_fail(self, fault):
        return self.tolerance.get(fault, 0)


def ioredis(major):
    return Client(f"ioredis {major}", "ioredis", ["node", "commands.mjs", major], ["node", "loop.mjs", major], speaks_tls=True,
                  replicas=["node", "replicas.mjs", major])


def python(name, folder, tolerance, **more):
    return Client(name, folder, [*PYTEST, "commands.py"], [PYTHON, "loop.py"], tolerance, speaks_tls=True,
                  replicas=[PYTHON, "replicas.py"], **more)


def program(name, file, killed=None, **more):
    """One that takes part in the faults, if a number of its steps may fail by a kill."""
    loop = None if killed is None else ["node", file, "loop"]
    return Client(name, "programs", ["node", file], loop, allowance(killed or 0), alone="too", **more)


def python_program(name, file, **more):
    """These know no clusters."""
    return Client(name, "programs", [*PYTEST, file], alone="only", **more)


def caching(name, **more):
    return Client(name, "caches", cache=["node", "cache.mjs", name], replicas=["node", "replicas.mjs", name], **more)


def allowance(killed):
    """Failed commands: `killed` when the node dies, next to none when it leaves in order or hangs (0 were seen)."""
    return dict.fromkeys(FAULTS, 2) | {"kill -9": killed}


def clients():
    """All of them. redis-cli doesn't retry a lost connection, so what was in flight or redirected fails at the caller."""
    rust = REDIS_RS
    return [
        ioredis("5"),
        ioredis("6"),
        python("redis-py", "redis-py", {}, cache=[PYTHON, "cache.py"]),
        Client("redis-py, the manual's recipes", "redis-py", [*PYTEST, "recipes.py"], needs_slotcast=True),
        Client("redis-py's own JSON and BF tests", "redis-py", [PYTHON, "upstream.py"], needs_slotcast=True, alone="only"),
        Client("redis-rs", "redis-rs", [rust, "commands"], [rust, "loop"], speaks_tls=True, cache=[rust, "cache"],
               replicas=[rust, "replicas"]),
        caching("node-redis"),
        Client("node-redis, JSON and BF", "caches", ["node", "json_and_bloom.mjs"], needs_slotcast=True, alone="too"),
        caching("valkey-glide", zones=["node", "zones.mjs"]),
        python("redis-cli", "redis-cli", allowance(4), knows_one_node=True),
        Client("operating", "redis-cli", [*PYTEST, "operating.py"], needs_slotcast=True, brings_cluster=True),
        Client("bytes", "bytes", [*PYTEST, "commands.py"]),
        program("BullMQ", "jobs.mjs", killed=0, plain=["node", "jobs.mjs", "loop"]),
        # ioredis sends a script again whose answer died with its node; then the lock is taken, or given back, already.
        program("redlock", "locks.mjs", killed=1),
        Client("near cache for Node", "../../clients/node", ["npm", "test", "--silent"], cache=["node", "../../tests/clients/caches/cache.mjs", "slotcast"],
               brings_cluster=True),
        Client("Keyv's suite", "../../clients/node", ["npm", "test", "--silent", *KEYV], needs_slotcast=True, brings_cluster=True),
        program("express-session", "sessions.mjs", killed=4),
        python_program("Celery", "celery_tasks.py", plain=[PYTHON, "celery_loop.py"], sentinel=[PYTHON, "celery_loop.py", "sentinel"]),
        python_program("RQ", "rq_jobs.py", plain=[PYTHON, "rq_jobs.py"]),
        Client("plain clients on three shards", "programs", [*PYTEST, "newcomer.py"], needs_slotcast=True, brings_cluster=True),
        Client("Django's cache", "programs", plain=[PYTHON, "django_cache.py"]),
        Client("redis-py's transactions", "programs", plain=[PYTHON, "transfers.py"]),
        Client("Keyv's Redis store", "programs", plain=["node", "keyv_cache.mjs"]),
        Client("ioredis 5, not as a cluster client", "programs", sentinel=["node", "sentinels.mjs", "ioredis"]),
        Client("node-redis 5, not as a cluster client", "programs", sentinel=["node", "sentinels.mjs", "node-redis"]),
        Client("redis-py, not as a cluster client", "programs", sentinel=[PYTHON, "sentinels.py"]),
        Client("products-api", "../../examples/products-api", ["npm", "run", "--silent", "demo"], plain=["node", HERE / "products.mjs"],
               last_line="A changed product was seen at once."),
        Client("products-api's picture", "../../examples/products-api", ["node", HERE / "picture.mjs"]),
    ]


def chosen_clients(options):
    chosen = [c for c in clients() if not options.only or any(part in c.name for part in options.only)]
    if not chosen:
        raise ValueError(f"no client is called {options.only}; there are: {', '.join(c.name for c in clients())}")
    chosen = [c for c in chosen if options.against == "slotcast" or not c.needs_slotcast]
    for client in chosen:
        if options.against == "redis" and client.name in ("redis-py", "near cache for Node"):
            client.cache = None  # the one refuses to cache with a Redis before 7.4, the other reads slotcast's log
        if options.against == "redis" and client.name == "products-api's picture":
            client.commands = None  # it has the near cache in it
    return chosen
