"""usage: SENTINELS=host:port,... sentinels.py    redis-py at the master that these name, as ../failover.py wants a loop."""

import os

import redis
from looping import at_last, loop

KEY = "sentinel:redis-py"
addresses = [(host, int(port)) for host, port in (node.split(":") for node in os.environ["SENTINELS"].split(","))]
master = redis.Sentinel(addresses).master_for("mymaster")
acknowledged = []


def step(turn):
    master.sadd(KEY, turn)
    acknowledged.append(turn)
    return None if master.sismember(KEY, turn) else f"{turn} is not found after it was added"


def lost():
    at_last(lambda: step(-1), (redis.ConnectionError, redis.TimeoutError))
    return [f"{turn} is gone" for turn in set(acknowledged) - set(map(int, master.smembers(KEY)))]


loop(step, lost)
