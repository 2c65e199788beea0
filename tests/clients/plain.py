"""Clients that know no clusters, all at once on one shard, while its leader is killed and stays dead. The loops are those of failover.py.

Plain clients are at the followers' standalone ports, NODE and OTHER_NODE: none of their steps may fail. Sentinel clients are given
SENTINELS, and so are at the leader: their steps may fail when it dies, and they must come to the next one.
"""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from failover import SETTLE_S, finish_loop, start_loop
from waiting import wait_until

HERE = Path(__file__).resolve().parent
ELECTION_S = 30


def run_plain(chosen, cluster):
    """Each client's verdicts: the test, why it has failed or None, and perhaps a remark."""
    leader = cluster.only_leader()
    followers = [node for node in (1, 2, 3) if node != leader]
    one, other = (f"127.0.0.1:{cluster.standalone_port(node)}" for node in followers)
    # The first that they ask is the one that dies.
    sentinels = ",".join(f"127.0.0.1:{cluster.sentinel_port(node)}" for node in (leader, *followers))
    loops = [(client, "at a follower", client.plain, {"NODE": one, "OTHER_NODE": other}) for client in chosen if client.plain]
    loops += [(client, "by Sentinel", client.sentinel, {"SENTINELS": sentinels}) for client in chosen if client.sentinel]
    with ThreadPoolExecutor(len(loops)) as pool:
        starts = [pool.submit(start_loop, list(map(str, words)), HERE / client.folder, names) for client, _, words, names in loops]
    try:
        if cluster.only_leader() != leader:
            raise RuntimeError("the leader has changed before it was killed")
        killed = time.time() * 1000
        cluster.kill(leader)
        wait_until("a follower leads", lambda: cluster.only_leader(followers[0]) in followers, ELECTION_S)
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
