"""usage: pytest recipes.py    (CLUSTER_NODE=host:port)
The recipes for client-side caching in docs/reference/clients.md. Python's runs as it is printed. For Java's and Go's, a plain socket sends the
commands that Jedis and rueidis send for a cached read."""

import os
import re
import socket
from pathlib import Path

from redis.cluster import RedisCluster

from waiting import wait_until

HOST, PORT = os.environ["CLUSTER_NODE"].split(":")
KEY = "user:7:name"
PATIENCE_S = 30
plain = RedisCluster(host=HOST, port=int(PORT))
leader = plain.get_node_from_key(KEY)


def gets():
    return plain.get_redis_connection(leader).info("commandstats")["cmdstat_get"]["calls"]


def test_python_caches_and_sees_a_change():
    page = (Path(__file__).resolve().parents[3] / "docs/reference/clients.md").read_text()
    [recipe] = [block for block in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "CacheConfig" in block]
    plain.set(KEY, "Ada")
    names = {}
    exec(recipe.replace("127.0.0.1", HOST).replace("7001", PORT), names)  # noqa: S102 (the manual is what is tested)
    before = gets()
    assert names["name"] == names["cache"].get(KEY) == b"Ada"
    assert gets() == before, "the second read went to the cluster"
    plain.set(KEY, "Grace")
    wait_until("the new value is read", lambda: names["cache"].get(KEY) == b"Grace", PATIENCE_S, pause=0.01, tolerated=())


def read_until(connection, wanted):
    received = b""
    while wanted not in received:
        more = connection.recv(4096)
        assert more, f"closed after {received}"
        received += more
    return received


def is_invalidated_after(*commands):
    plain.set(KEY, "Ada")
    with socket.create_connection((leader.host, leader.port), PATIENCE_S) as connection:
        connection.sendall("".join(f"{command}\r\n" for command in ("HELLO 3", *commands)).encode())
        replies = read_until(connection, b"Ada\r\n")
        assert b"\r\n-" not in replies, replies
        plain.set(KEY, "Grace")
        assert read_until(connection, KEY.encode()).startswith(b">2\r\n$10\r\ninvalidate\r\n")
    return replies


def test_the_commands_of_jedis():
    replies = is_invalidated_after("CLIENT TRACKING ON", f"GET {KEY}")
    version = re.search(rb"server\r\n\$5\r\nredis\r\n\$7\r\nversion\r\n\$\d+\r\n(\d+)\.(\d+)", replies)
    assert version and tuple(map(int, version.groups())) >= (7, 4), replies


def test_the_commands_of_rueidis():
    is_invalidated_after("CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES", "MULTI", f"PTTL {KEY}", f"GET {KEY}", "EXEC")
