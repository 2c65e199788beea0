"""Writers of every type of value, for the tests of `--verify` and `--by-scan`."""

import itertools
import random
import threading
import time
from collections.abc import Callable

from harness import Side, wait
from resp import ReplyError


def library(name: str, result: int = 1) -> str:
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"


def mixed(step: int) -> list[str]:
    """Creates, changes and removes a few hundred keys."""
    draw = random.Random(step)
    n = draw.randrange(30)
    return draw.choice([
        f"INCR counter:{n}", f"SET text:{n} {step} EX 1000", f"DEL text:{n}", f"PERSIST text:{n}", f"SET lock:{n} {step} PX 40",
        f"RPUSH list:{n} {step}", f"LPOP list:{n}", f"HSET hash:{n} {step % 7} {step}", f"SADD set:{n} {step}", f"SPOP set:{n}",
        f"ZADD zset:{n} {step / 7} {step % 9}", f"PFADD sketch:{n} {step}", f"XADD stream:{n % 3} MAXLEN 50 * n {step}",
        f"XGROUP CREATE stream:{n % 3} group 0", f"XREADGROUP GROUP group c{n} COUNT 1 STREAMS stream:{n % 3} >",
    ]).split()


class Workload:
    """Writes while its `with` block runs. A write may fail: the tests compare the target with whatever the source has."""

    def __init__(self, side: Side) -> None:
        self.side, self.acknowledged, self.is_stopped = side, 0, False
        self.thread = threading.Thread(target=self.write, daemon=True)

    def __enter__(self) -> Callable[[], None]:
        self.thread.start()
        self.goes_on()
        return self.goes_on

    def __exit__(self, *_: object) -> None:
        self.is_stopped = True
        self.thread.join()

    def write(self) -> None:
        for step in itertools.takewhile(lambda _: not self.is_stopped, itertools.count()):
            try:
                self.side.call(*mixed(step))
                self.acknowledged += 1
            except (OSError, ReplyError):
                pass
            time.sleep(0.001)

    def goes_on(self) -> None:
        goal = self.acknowledged + 100
        wait("more writes are acknowledged", lambda: self.acknowledged >= goal)
