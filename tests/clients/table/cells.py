"""What the table consists of: a cell is a client at a port with its settings, and a scenario is what all cells live through at once."""

from dataclasses import dataclass

LANGUAGES = {
    "spring": "java",
    "lettuce": "java",
    "jedis": "java",
    "redisson": "java",
    "go-redis": "go",
    "rueidis": "go",
    "redis-py": "python",
    "ioredis5": "node",
    "ioredis6": "node",
    "node-redis": "node",
    "valkey-glide": "node",
}
# Clients that only the scenarios with six nodes have. They are no rows of the manual's table.
FURTHER_LANGUAGES = {"redis-py-cache": "python"}
ALL_LANGUAGES = LANGUAGES | FURTHER_LANGUAGES
CACHING = ("jedis", "redisson", "rueidis", "redis-py-cache")
# Even with the manual's settings, these stay with a frozen node, on Redis too.
WAIT_FOR_THAW = {("spring", "sentinel"), ("lettuce", "sentinel"), ("valkey-glide", "cluster")}
PORTS = ("cluster", "standalone", "sentinel")
SETTINGS = ("default", "manual")
SERVERS = ("slotcast", "redis")
SHARDS = (1, 3)
EVENTS = ("kill", "freeze", "restart")
# Twice as many nodes as replicas, with a shard for each: every node lacks half of the shards.
MANY_NODES = 6
PARTITIONS = ("oneway", "split")


@dataclass(frozen=True)
class Cell:
    client: str
    port: str
    settings: str

    def __str__(self):
        return f"{self.client}/{self.port}/{self.settings}"

    @property
    def is_manual(self):
        return self.settings == "manual"

    @property
    def worker(self):
        """The name of its process. Libraries do not share one, nor do node-redis's cells, which keep the event loop busy as they reconnect."""
        return str(self).replace("/", "-") if self.client == "node-redis" else self.client


@dataclass(frozen=True)
class Scenario:
    server: str
    shards: int
    event: str
    is_secure: bool = False  # TLS and a password

    @property
    def nodes(self):
        return range(1, max(self.shards, 3) + 1)

    def __str__(self):
        return f"{self.server}-{self.shards}-{self.event}" + ("-tls" if self.is_secure else "")


def ports_of(client):
    """valkey-glide has no Sentinel mode."""
    return PORTS[:2] if client == "valkey-glide" else PORTS


CELLS = [Cell(client, port, settings) for client in LANGUAGES for port in ports_of(client) for settings in SETTINGS]


def whole_table():
    plan = {Scenario(server, shards, event): CELLS for server in SERVERS for shards in SHARDS for event in EVENTS}
    plan[Scenario("slotcast", 3, "kill", is_secure=True)] = [cell for cell in CELLS if cell.is_manual]
    return plan


def many_nodes():
    """The clients with caches of their own, at every port. Through the kill also Spring Session, whose login renames keys across shards."""
    taken = [Cell(client, port, "manual") for client in CACHING for port in PORTS]
    # Under Sentinel, redis-py 8.2 takes a caching connection for one to another port than the master's, and closes it after each call.
    taken.remove(Cell("redis-py-cache", "sentinel", "manual"))
    plan = {Scenario("slotcast", MANY_NODES, "kill"): [*taken, Cell("spring", "standalone", "manual")]}
    return plan | {Scenario("slotcast", MANY_NODES, event): taken for event in PARTITIONS}


def gate():
    """Every client meets every event and every port, with the manual's settings."""
    scenarios = [Scenario("slotcast", 1, "kill", is_secure=True), Scenario("slotcast", 3, "freeze"), Scenario("slotcast", 3, "restart")]
    plan = {scenario: [] for scenario in scenarios}
    for row, client in enumerate(LANGUAGES):
        ports = ports_of(client)
        for column, scenario in enumerate(scenarios):
            plan[scenario].append(Cell(client, ports[(row + column) % len(ports)], "manual"))
    return plan
