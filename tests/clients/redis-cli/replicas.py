"""usage: replicas.py    (CLUSTER_NODE=host:port)
Whether redis-cli finds nothing wrong with a cluster whose nodes are replicas too, whichever port it is told."""

import os
import subprocess

HOST, PORT = os.environ["CLUSTER_NODE"].split(":")


def cli(*words):
    done = subprocess.run(["redis-cli", *words], capture_output=True, text=True, timeout=30)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


nodes = cli("-h", HOST, "-p", PORT, "cluster", "nodes").splitlines()
replicas = [line.split()[1].split("@")[0] for line in nodes if " slave " in line]
assert len(nodes) == 6 and len(replicas) == 3, nodes
for address in (f"{HOST}:{PORT}", *replicas):
    checked = cli("--cluster", "check", address)
    assert "[OK] All nodes agree about slots configuration." in checked, checked
    assert "[OK] All 16384 slots covered." in checked, checked
    assert checked.count("1 additional replica(s)") == 3 and "WARNING" not in checked, checked
print("ok - --cluster check finds nothing wrong, at a master and at each replica")
