"""Clients that know no clusters, all at once, while the first shard's leader is killed and stays dead. The loops are those of failover.py.

Plain clients are at other nodes' standalone ports, NODE and OTHER_NODE: none of their steps may fail. Sentinel clients are given
SENTINELS, and so are at that leader: their steps may fail when it dies, and they must come to the next one. Caches use database 0,
and queues QUEUE_DATABASE.
"""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from failover import SETTLE_S, finish_loop, start_loop
from resp import ask
from waiting import wait_until

HERE = Path(__file__).resolve().parent
ELECTION_S = 30
LEADER = 1


def make_leader_master(cluster, shards):
    """The Sentinels keep the winner of the first election for as long as it serves."""
    nodes = {cluster.standalone_port(node): node for node in range(1, cluster.nodes + 1)}

    def named():
        return nodes[int(ask(cluster.sentinel_port(LEADER), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])]

    cluster.wait_all_home(shards)
    if (master := named()) != LEADER:
        cluster.restart(master)
        cluster.wait_all_home(shards)
    wait_until("the Sentinels name the first shard's leader", lambda: named() == LEADER)


def run_plain(chosen, cluster, shards):
    """Each client's verdicts: the test, why it has failed or None, and perhaps a remark."""
    make_leader_master(cluster, shards)
    others = (2, cluster.nodes)
    one, other = (f"127.0.0.1:{cluster.standalone_port(node)}" for node in others)
    # Only one shard has database 0 whole.
    plain = {"NODE": one, "OTHER_NODE": other, "QUEUE_DATABASE": "0" if shards == 1 else "1"}
    # The first that they ask is the one that dies.
    sentinels = ",".join(f"127.0.0.1:{cluster.sentinel_port(node)}" for node in (LEADER, *others))
    loops = [(client, "at another node", client.plain, plain) for client in chosen if client.plain]
    loops += [(client, "by Sentinel", client.sentinel, {"SENTINELS": sentinels}) for client in chosen if client.sentinel]
    with ThreadPoolExecutor(len(loops)) as pool:
        starts = [pool.submit(start_loop, list(map(str, words)), HERE / client.folder, names) for client, _, words, names in loops]
    try:
        if min(cluster.ask(LEADER, "CLUSTER", "SLOTS"))[2][1] != cluster.port(LEADER):
            raise RuntimeError("the leader has changed before it was killed")
        killed = time.time() * 1000
        cluster.kill(LEADER)
        cluster.wait_moved_away(LEADER, ELECTION_S)
        time.sleep(SETTLE_S)
    finally:
        for start in starts:
            with contextlib.suppress(RuntimeError):  # told below
                start.result().stdin.close()
        reports = [report_of(start) for start in starts]
    verdicts = {client: [] for client in chosen}
    for (client, where, _, names), report in zip(loops, reports):
        test = f"through a kill of the leader, {where}"
        if isinstance(report, RuntimeError):
            verdicts[client].append((test, str(report)))
        else:
            verdicts[client].append((test, *judge(report, killed if "SENTINELS" in names else None)))
    return verdicts


def report_of(start):
    try:
        return finish_loop(start.result())
    except RuntimeError as error:
        return error


def judge(report, may_fail_from):
    """Gives None or why it failed, and a remark. Steps that end after `may_fail_from` (ms since 1970) may fail."""
    failed = [event for event in report["events"] if event["error"]]
    errors = [event["error"][:300] for event in failed if may_fail_from is None or event["at"] + event["took_ms"] < may_fail_from]
    wrong = errors + report["lost"] + report["stale"]
    remark = f"{report['calls']} steps, {len(failed)} failed, the longest {report['longest_ms']:.0f} ms"
    return f"{remark}: {'; '.join(wrong[:3])}" if wrong else None, remark
