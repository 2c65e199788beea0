"""A program written for Valkey moves in: rate_limiter/main.mjs, whose stock library calls `server.call`."""

import json
import re
import signal
import subprocess
from pathlib import Path

from conda_servers import INSTALL_S
from harness import Process, Redis, SlotcastCluster, follow

PROGRAM = Path(__file__).with_name("rate_limiter")
USERS = [f"user{n}" for n in range(16)]


class Limiter(Process):
    def __init__(self, kind: str, port: int) -> None:
        super().__init__("limiter", ["node", PROGRAM / "main.mjs", kind, port, *USERS])
        self.wait_until("its first round", self.rounds)

    def rounds(self) -> list[set[int]]:
        return [set(json.loads(counts)) for counts in re.findall(r"round (.*)\n", self.output())]

    def next_round(self) -> None:
        done = len(self.rounds())
        self.process.send_signal(signal.SIGUSR2)
        self.wait_until("its next round", lambda: len(self.rounds()) > done)


def test_counts_last_through_a_move_and_a_failover() -> None:
    subprocess.run(["npm", "ci", "--prefer-offline", "--no-audit", "--no-fund", "--silent"], cwd=PROGRAM, check=True, timeout=INSTALL_S)
    source = Redis("valkey")
    target = SlotcastCluster()
    before = Limiter("plain", source.port)
    tool = follow(source, target)
    tool.wait_for("following:")
    before.next_round()
    assert before.rounds() == [{1}, {2}]
    source.call("CONFIG", "SET", "min-replicas-to-write", 99)
    follow(source, target, "--finish").ends(0)
    tool.ends(0)

    after = Limiter("cluster", target.port)
    target.masters()[0].kill()
    target.wait_serving()
    after.next_round()
    after.next_round()
    assert after.rounds() == [{3}, {4}, {-5}]
    for key in (f"rlflx:{user}" for user in USERS):
        assert target.call("PEXPIRETIME", key) == source.call("PEXPIRETIME", key) > 0
