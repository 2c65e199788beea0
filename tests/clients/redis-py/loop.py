"""usage: loop.py    (CLUSTER_NODE=host:port)
Writes and reads back one key after another, on a few threads, for as long as standard input is open, whatever happens to
the cluster. Prints `running`, and at the end one line of JSON (see ../failover.py for its fields)."""

import json
import os
import sys
import threading
import time
from pathlib import Path

import redis
from redis.cluster import RedisCluster

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "programs"))
from looping import Loop, new_report

THREADS = 4
KEYS_PER_THREAD = 75
EVERY_S = 0.05

HOST, PORT = os.environ["CLUSTER_NODE"].split(":")


class Subscriber(threading.Thread):
    """What a subscriber of the same application hears of the channel that a publisher uses all the time. redis-py leaves
    a lost connection to the application."""

    def __init__(self, client):
        super().__init__()
        self.client, self.channel = client, "loop:redis-py:news"
        self.report = {"heard": 0, "twice": [], "silent_ms": 0}
        self.published = {}
        self.seen, self.subscribed, self.stop = set(), threading.Event(), threading.Event()

    def run(self):
        self.last = time.monotonic()
        while not self.stop.is_set():
            try:
                self.listen()
            except (redis.RedisError, OSError):
                time.sleep(0.1)
        self.silence()

    def listen(self):
        pubsub = self.client.pubsub()
        pubsub.subscribe(self.channel)
        self.subscribed.set()
        while not self.stop.is_set():
            message = pubsub.get_message(timeout=0.2)
            if message and message["type"] == "message":
                self.silence()
                self.report["heard"] += 1
                if message["data"] in self.seen:
                    self.report["twice"].append(self.published[message["data"]])
                self.seen.add(message["data"])
        pubsub.close()

    def silence(self):
        now = time.monotonic()
        self.report["silent_ms"] = max(self.report["silent_ms"], (now - self.last) * 1000)
        self.last = now

    def publish(self):
        i = 0
        while not self.stop.wait(EVERY_S):
            i += 1
            call = self.published[str(i)] = {"at": time.time() * 1000, "took_ms": 0}
            try:
                self.client.publish(self.channel, str(i))
            except (redis.RedisError, OSError):
                pass
            call["took_ms"] = time.time() * 1000 - call["at"]


def main():
    client = RedisCluster(host=HOST, port=int(PORT), decode_responses=True)
    subscriber = Subscriber(client)
    subscriber.start()
    publisher = threading.Thread(target=subscriber.publish)
    subscriber.subscribed.wait()
    publisher.start()
    loops = [Loop(client, f"loop:redis-py:{n}", KEYS_PER_THREAD) for n in range(THREADS)]
    for loop in loops:
        loop.step(0)
    stop = threading.Event()
    threads = [threading.Thread(target=loop.run, args=(stop, EVERY_S)) for loop in loops]
    for thread in threads:
        thread.start()
    print("running", flush=True)
    sys.stdin.read()
    stop.set()
    subscriber.stop.set()
    for thread in (*threads, publisher, subscriber):
        thread.join()
    whole = new_report()
    for loop in loops:
        loop.check()
        for name, value in loop.report.items():
            whole[name] = max(whole[name], value) if name == "longest_ms" else whole[name] + value
    whole["messages"] = subscriber.report
    print(json.dumps(whole), flush=True)


main()
