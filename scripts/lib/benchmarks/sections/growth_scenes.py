"""The cases of the growth benchmark that need a scene set before each run: bystanders, and bulk removals.

A case sets its scene for a size, and returns the work that is measured.
"""

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass

from resp import Connection, encode, fields
from waiting import wait_until

TIMEOUT_S = 120
POLL_S = 0.002
# Requests of a pipeline, elements of a filling request, and repeats of a request whose cost should not depend on the size.
AT_ONCE = 500

Work = Callable[[], object]


def send(connection: Connection, requests: Iterable[str]) -> None:
    encoded = [encode(*request.split()) for request in requests]
    for first in range(0, len(encoded), AT_ONCE):
        pipeline = encoded[first:first + AT_ONCE]
        connection.send(b"".join(pipeline))
        for _ in pipeline:
            connection.read()


def numbered(pattern: str, numbers: range) -> list[str]:
    """# stands for each number."""
    return [pattern.replace("#", str(number)) for number in numbers]


class Scene(ExitStack):
    """An empty server, and the connections of one run. Use as a context."""

    def __init__(self, port: int, size: int) -> None:
        super().__init__()
        self.port = port
        self.size = size
        self.numbers = range(1, size + 1)
        self.main = self.connect()
        self.await_clients("connected_clients", 1)
        self.send("FLUSHALL")

    def connect(self) -> Connection:
        connection: Connection = self.enter_context(Connection(self.port, timeout=TIMEOUT_S))
        connection.call("PING")
        return connection

    def send(self, *requests: str) -> None:
        send(self.main, requests)

    def each(self, pattern: str) -> list[str]:
        return numbered(pattern, self.numbers)

    def words(self, pattern: str) -> str:
        return " ".join(self.each(pattern))

    def await_clients(self, figure: str, count: int) -> None:
        wait_until(f"{figure} is {count}", lambda: int(fields(self.main.call("INFO", "clients"))[figure]) == count, TIMEOUT_S,
                   pause=POLL_S, tolerated=())

    def block(self, clients: list[Connection], requests: list[str]) -> None:
        for client, request in zip(clients, requests, strict=True):
            client.send(encode(*request.split()))
        self.await_clients("blocked_clients", len(clients))


Setting = Callable[[Scene], Work]


@dataclass
class Case:
    setting: Setting
    # The larger size is this part of --keys, and `most` at most.
    part: int = 10
    most: int = 100_000
    # What the peer does instead, if it lacks the command.
    stand_in: Setting | None = None


def crowd(setting: Setting) -> Case:
    """A case with a connection for each bystander."""
    return Case(setting, part=250, most=4000)


def prepare(scene: Scene, patterns: Iterable[str]) -> None:
    for pattern in patterns:
        scene.send(*(scene.each(pattern) if "#" in pattern else [pattern]))


def wake(wait: str, bring: str, *before: str) -> Case:
    """All clients join, and one transaction serves them."""
    def setting(scene: Scene) -> Work:
        prepare(scene, before)
        clients = [scene.connect() for _ in scene.numbers]

        def work() -> None:
            scene.block(clients, scene.each(wait))
            prepare(scene, ["MULTI", bring, "EXEC"])
            for client in clients:
                client.read()
        return work
    return crowd(setting)


def beside(wait: str, requests: str, *before: str) -> Case:
    """Requests, separated by commas, that serve none of the waiting clients."""
    def setting(scene: Scene) -> Work:
        prepare(scene, before)
        scene.block([scene.connect() for _ in scene.numbers], scene.each(wait))
        return lambda: scene.send(*requests.split(",") * AT_ONCE)
    return crowd(setting)


def unblock(scene: Scene) -> Work:
    clients = [scene.connect() for _ in scene.numbers]
    ids = [client.call("CLIENT", "ID") for client in clients]
    scene.block(clients, scene.each("BLPOP key 0"))

    def work() -> None:
        scene.send(*(f"CLIENT UNBLOCK {client}" for client in ids[::2] + ids[::-2]))
        for client in clients:
            client.read()
    return work


def many_keys(wait: Callable[[Scene], str], bring: str, *before: str) -> Case:
    def setting(scene: Scene) -> Work:
        prepare(scene, before)
        client = scene.connect()

        def work() -> None:
            scene.block([client], [wait(scene)])
            prepare(scene, ["MULTI", bring, "EXEC"])
            client.read()
        return work
    return Case(setting, part=100, most=10_000)


def sharing(join: str, between: str, leave: str) -> Case:
    """Each client sends one request, and another one after all have."""
    def setting(scene: Scene) -> Work:
        clients = [scene.connect() for _ in scene.numbers]

        def work() -> None:
            for client in clients:
                send(client, [join])
            scene.send(between)
            for client in reversed(clients):
                send(client, [leave])
        return work
    return crowd(setting)


def watch(*end: str) -> Case:
    # Redis takes quadratic time to watch them.
    return Case(lambda scene: lambda: prepare(scene, ["WATCH key#", *end]), part=100, most=10_000)


def subscriptions(join: str, leave: str) -> Case:
    def work(scene: Scene) -> None:
        prepare(scene, [f"{join} name#", leave])
        for _ in range(0 if leave == "RESET" else scene.size - 1):
            scene.main.read()
    return Case(lambda scene: lambda: work(scene))


def unconcerned(join: str, request: str) -> Case:
    """A request that concerns none of another client's names."""
    def setting(scene: Scene) -> Work:
        send(scene.connect(), scene.each(join))
        return lambda: scene.send(*[request] * AT_ONCE)
    return Case(setting, part=100, most=10_000)


ONE_GROUP = "XGROUP CREATE key group $ MKSTREAM"
GROUPS = "XGROUP CREATE key group# $ MKSTREAM"
OWN_GROUP = "XREADGROUP GROUP group# me BLOCK 0 STREAMS key >"
ENTRIES = "XADD key # field value"
ENTRY = "XADD key 1 field value"
READ_ALL = "XREADGROUP GROUP group me STREAMS key >"

BYSTANDERS = {
    "waiters BRPOP": wake("BRPOP urgent key 0", "LPUSH key e#"),
    "waiters BZPOPMIN": wake("BZPOPMIN key 0", "ZADD key # e#"),
    "waiters XREAD": wake("XREAD BLOCK 0 STREAMS key $", ENTRY),
    "waiters XREADGROUP": wake("XREADGROUP GROUP group c# COUNT 1 BLOCK 0 STREAMS key >", ENTRIES, ONE_GROUP),
    "waiters XREADGROUP CLAIM": wake("XREADGROUP GROUP group c# COUNT 1 BLOCK 0 CLAIM 3600000 STREAMS key >", ENTRIES, ONE_GROUP),
    "waiters CLIENT UNBLOCK": crowd(unblock),
    "waited-keys BLPOP": many_keys(lambda scene: f"BLPOP {scene.words('key#')} 0", "LPUSH key# e"),
    "waited-keys XREAD": many_keys(lambda scene: f"XREAD BLOCK 0 STREAMS {scene.words('key#')} {scene.words('$')}", "XADD key# 1 f v"),
    "groups XREADGROUP": wake(OWN_GROUP, ENTRY, GROUPS),
    "groups XACK": beside(OWN_GROUP, "XCLAIM key group me 0 1 FORCE, XACK key group 1", ENTRY, ONE_GROUP, GROUPS),
    "watched UNWATCH": watch("UNWATCH"),
    "watched EXEC": watch("MULTI", "SET key 1", "EXEC"),
    "watched SET of another key": unconcerned("WATCH key#", "SET other 1"),
    "watched by many clients": sharing("WATCH key", "SET key 1", "UNWATCH"),
    "subscriptions UNSUBSCRIBE": subscriptions("SUBSCRIBE", "UNSUBSCRIBE"),
    "subscriptions PUNSUBSCRIBE": subscriptions("PSUBSCRIBE", "PUNSUBSCRIBE"),
    "subscriptions SUNSUBSCRIBE": subscriptions("SSUBSCRIBE", "SUNSUBSCRIBE"),
    "subscriptions RESET": subscriptions("SUBSCRIBE", "RESET"),
    "subscriptions PUBLISH beside channels": unconcerned("SUBSCRIBE name#", "PUBLISH other 1"),
    "subscriptions PUBLISH beside patterns": unconcerned("PSUBSCRIBE name#*", "PUBLISH other 1"),
    "subscriptions of many clients": sharing("SUBSCRIBE name", "PUBSUB NUMSUB name", "UNSUBSCRIBE"),
}


def expand(scene: Scene, request: str) -> str:
    """SIZE stands for the size, MID for half and MOST for nine tenths of it. NAMES and IDS stand for every second element."""
    for word, number in {"SIZE": scene.size, "MID": scene.size // 2, "MOST": scene.size * 9 // 10}.items():
        request = request.replace(word, str(number))
    for word, pattern in {"<NAMES>": "e#", "<IDS>": "#"}.items():
        request = request.replace(word, " ".join(numbered(pattern, scene.numbers[1::2])))
    return request


Fill = Callable[[Scene], object]


def elements(head: str, pattern: str, *after: str) -> Fill:
    def fill(scene: Scene) -> None:
        words = scene.each(pattern)
        scene.send(*(" ".join([head, *words[first:first + AT_ONCE]]) for first in range(0, scene.size, AT_ONCE)))
        scene.send(*(expand(scene, request) for request in after))
    return fill


def entries(*after: str) -> Fill:
    return lambda scene: prepare(scene, [ONE_GROUP, ENTRIES, *after])


def array(scene: Scene) -> None:
    scene.send(f"JSON.SET key $ [{','.join(scene.each('#'))}]")


def removal(fill: Fill, request: str) -> Setting:
    def setting(scene: Scene) -> Work:
        fill(scene)
        expanded = expand(scene, request)
        return lambda: scene.send(expanded)
    return setting


SORTED_SET = elements("ZADD key", "# e#")
REQUESTS: list[tuple[Fill, list[str]]] = [
    (SORTED_SET, ["ZREMRANGEBYSCORE key -inf MOST", "ZREMRANGEBYRANK key MID MOST", "ZPOPMIN key MID", "ZMPOP 1 key MAX COUNT MOST",
                  "ZREM key <NAMES>"]),
    (elements("ZADD key", "0 e#"), ["ZREMRANGEBYLEX key [e2 [e7"]),
    (elements("RPUSH key", "e# same"), ["LPOP key SIZE", "LMPOP 1 key RIGHT COUNT SIZE", "LTRIM key MID SIZE", "LREM key 0 same"]),
    (elements("SADD key", "e#"), ["SPOP key MID", "SPOP key SIZE", "SREM key <NAMES>"]),
    (elements("HSET key", "e# #"), ["HDEL key <NAMES>", "HGETDEL key FIELDS MID <NAMES>"]),
    (elements("HSET key", "e# #", "HEXPIRE key 1000000 FIELDS MID <NAMES>"), ["HEXPIRE key 0 FIELDS MID <NAMES>"]),
    (entries("XGROUP SETID key group $"), ["XTRIM key MAXLEN MID", "XTRIM key MINID MOST", "XTRIM key MAXLEN MID ACKED", "XDEL key <IDS>"]),
    (entries(READ_ALL), ["XTRIM key MAXLEN MID DELREF", "XDELEX key DELREF IDS MID <IDS>", "XACKDEL key group ACKED IDS MID <IDS>",
                         "XACK key group <IDS>", "XGROUP DELCONSUMER key group me", "XGROUP DESTROY key group"]),
    (entries(READ_ALL, "XTRIM key MAXLEN 0"), ["XAUTOCLAIM key group me 0 0 COUNT SIZE"]),
    (elements("MSET", "e# #"), ["DEL <NAMES>"]),
]
REMOVALS = {request: Case(removal(fill, request)) for fill, requests in REQUESTS for request in requests}
# The peer has no JSON module. Its trim of a sorted set takes linear time too.
REMOVALS |= {f"{request} (peer: a sorted set)": Case(removal(array, request), stand_in=removal(SORTED_SET, "ZREMRANGEBYRANK key MID MOST"))
             for request in ("JSON.ARRTRIM key $ 0 MOST", "JSON.DEL key $[MID:MOST]")}

SCENES = {"bystanders": BYSTANDERS, "removal": REMOVALS}
