"""Uses clusters with each real client as an application would, knowing one node only. README.md says what is judged.

The tests run in four groups that share no server, since much of each is waiting. Each line that a client's program prints is a subtest.
"""

import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from catalog import HERE, chosen_clients
from clusters import RedisCluster, SingleNode, SlotcastCluster
from failover import finish_loop, judge, judge_cache, run_faults, run_kills, run_reshards, run_upgrade, start_loop
from plain import run_plain
from resp import ReplyError, fields
from waiting import wait_until

COMMANDS_S = 600
NODES = (1, 2, 3)
# This client's own tests take longest, so they have a group to themselves, which ends with the faults.
LONGEST = "near cache for Node"
group = pytest.mark.xdist_group


def pytest_generate_tests(metafunc):
    """Gives each test its clients."""
    options = metafunc.config.option
    chosen = chosen_clients(options)
    anywhere = [] if options.kills or options.moves or options.upgrade_from else chosen
    on_slotcast = anywhere if options.against == "slotcast" else []
    loses_each_node = options.kills or options.upgrade_from
    looping = [c for c in chosen if (c.loop or c.cache) and not (loses_each_node and c.knows_one_node)]
    clients = {
        "test_commands": [c for c in anywhere if c.commands and c.alone != "only" and not c.brings_cluster],
        "test_commands_with_tls": [c for c in on_slotcast if c.speaks_tls],
        "test_a_single_node": [c for c in anywhere if c.alone != "never"],
        "test_reads_go_to_replicas": [c for c in on_slotcast if c.replicas],
        "test_reads_stay_in_their_zone": [c for c in on_slotcast if c.zones],
        "test_a_kill_under_plain_clients": [c for c in on_slotcast if (c.plain or c.sentinel) and not options.no_faults],
        "test_its_own_cluster": [c for c in anywhere if c.brings_cluster],
        "test_faults_under_load": [] if options.no_faults else looping,
    }[metafunc.function.__name__]
    rows = []
    for client in clients:
        marks = [] if metafunc.definition.get_closest_marker("xdist_group") else [group("last" if client.name == LONGEST else "own")]
        rows.append(pytest.param(client, id=client.name, marks=marks))
    metafunc.parametrize("client", rows)


def clients_of(request, test):
    """Those for which that test will run."""
    return list(dict.fromkeys(item.callspec.params["client"] for item in request.session.items if item.function is test))


def report(subtests, test, why_not, remark=""):
    with subtests.test(f"{test} ({remark})" if remark else test):
        if why_not is not None:
            pytest.fail(f"{test}: {why_not}", pytrace=False)


@pytest.fixture
def run(client, subtests):
    """Runs one of the client's programs, and reports its TAP lines."""

    def run_program(words, **variables):
        try:
            done = subprocess.run(words, cwd=HERE / client.folder, env=os.environ | variables, capture_output=True, text=True,
                                  timeout=COMMANDS_S, check=False)
        except subprocess.TimeoutExpired as late:
            lines = (late.stdout or b"").decode(errors="replace").splitlines()
            telling = [line for line in lines if line.startswith("not ok - ")] or lines[-1:]
            pytest.fail(f"did not end within {COMMANDS_S} s, after {telling}")
        lines = done.stdout.splitlines()
        for line in lines:
            if line.startswith("ok - "):
                report(subtests, line.removeprefix("ok - "), None)
            elif line.startswith("not ok - "):
                test, _, why = line.removeprefix("not ok - ").partition(": ")
                report(subtests, test, why)
            elif line.startswith("SKIPPED "):
                with subtests.test():
                    pytest.skip(line.removeprefix("SKIPPED "))
        if done.returncode != 0:
            pytest.fail(f"ended with {done.returncode}: {(done.stderr or done.stdout)[-800:]}", pytrace=False)
        if client.last_line:
            assert done.stdout.rstrip().endswith(client.last_line)
        else:
            assert any(line.startswith("ok - ") for line in lines), "it printed no test that has passed"

    return run_program


def new_cluster(options):
    earlier = options.upgrade_from and options.upgrade_from.resolve()
    return SlotcastCluster(tls=True, binary=earlier, own_session=True) if options.against == "slotcast" else RedisCluster()


@contextmanager
def keeping_logs(cluster, folder):
    with cluster:
        try:
            yield cluster
        finally:
            if folder:
                folder.mkdir(parents=True, exist_ok=True)
                for path in cluster.logs():
                    shutil.copy(path, folder / f"{path.parent.name}-{path.name}")


def environment_of(cluster):
    node = f"127.0.0.1:{cluster.port(1)}"
    return {"CLUSTER_NODE": node, "CACHE": f"cluster:{node}"}


@pytest.fixture(scope="module")
def cluster(options):
    with keeping_logs(new_cluster(options), options.keep_logs) as cluster:
        if options.against == "slotcast":
            cluster.wait_all_home()
        yield cluster


@group("cluster")
def test_commands(client, cluster, run):
    run(client.commands, **environment_of(cluster))


@group("cluster")
def test_commands_with_tls(client, cluster, run):
    run(client.commands, CLUSTER_NODE=f"127.0.0.1:{cluster.secure_port(1)}", CLUSTER_TLS=str(cluster.certificates))


@group("nodes")
def test_a_single_node(client, options, run):
    with SingleNode(options.against) as node:
        run(client.commands, NODE=f"127.0.0.1:{node.port}")


def leads(cluster, node, key):
    try:
        cluster.ask(node, "GET", key)
        return True
    except ReplyError:
        return False


def reads(cluster, node):
    """How many GETs a node has answered."""
    calls = fields(cluster.ask(node, "INFO", "commandstats")).get("cmdstat_get", "calls=0,")
    return int(calls.removeprefix("calls=").split(",")[0])


@pytest.fixture(scope="module")
def replicated():
    """A cluster whose nodes are replicas too, and the leader of the one slot that the clients read."""
    with SlotcastCluster(replicas=True, own_session=True) as cluster:
        cluster.wait_all_home()
        wait_until("all nodes are replicas", lambda: all(cluster.ask(n, "CLUSTER", "NODES").count(" slave ") == 3 for n in NODES), 20)
        leader = next(n for n in NODES if leads(cluster, n, "{read}"))
        # Zones show in HELLO and the slot map, where they must disturb no client.
        for n in NODES:
            cluster.ask(n, "CONFIG", "SET", "availability-zone", f"zone-{n}")
        wait_until("all zones are known", lambda: all(f"zone-{n}" in str(cluster.ask(1, "CLUSTER", "SLOTS")) for n in NODES), 20)
        yield cluster, leader


@group("nodes")
def test_reads_go_to_replicas(client, replicated, run):
    cluster, leader = replicated
    before = {n: reads(cluster, n) for n in NODES}
    run(client.replicas, CLUSTER_NODE=f"127.0.0.1:{cluster.port(1)}")
    read = {n: reads(cluster, n) - before[n] for n in NODES}
    if client.name != "redis-cli":
        assert sum(read.values()) > 2 * read[leader], f"the leader, node {leader}, answered most: {read}"


@group("nodes")
@pytest.mark.parametrize("near", NODES)
def test_reads_stay_in_their_zone(client, near, replicated, run):
    cluster, leader = replicated
    strategy = "AZAffinityReplicasAndPrimary" if near == leader else "AZAffinity"
    before = {n: reads(cluster, n) for n in NODES}
    run([*client.zones, strategy, f"zone-{near}"], **environment_of(cluster))
    assert [n for n in NODES if reads(cluster, n) > before[n]] == [near]


@pytest.fixture(scope="module", params=[3, *(pytest.param(shards, marks=pytest.mark.long) for shards in (6, 1))], ids="shards: {}".format)
def plain_verdicts(request, options):
    shards = request.param
    nodes = SlotcastCluster(f"--cluster-shards {shards}", plain=True, nodes=max(shards, 3), own_session=True)
    with keeping_logs(nodes, options.keep_logs) as cluster:
        return run_plain(clients_of(request, test_a_kill_under_plain_clients), cluster, shards)


@group("own")
def test_a_kill_under_plain_clients(client, plain_verdicts, subtests):
    for verdict in plain_verdicts[client]:
        report(subtests, *verdict)


def test_its_own_cluster(client, run):
    run(client.commands)


def fill(cluster):
    """Writes a million keys."""
    words = ["redis-benchmark", "--cluster", "-p", cluster.port(1), "-t", "set", "-n", 1_600_000, "-r", 2_000_000, "-d", 64, "-P", 64, "-q"]
    subprocess.run(list(map(str, words)), check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=COMMANDS_S)
    print(f"# {sum(cluster.ask(node, 'DBSIZE') for node in range(1, cluster.nodes + 1)):,} keys")


def bring_faults(cluster, options):
    if options.upgrade_from:
        return run_upgrade(cluster, print)
    if options.kills:
        return run_kills(cluster, print, options.kills)
    if options.moves:
        fill(cluster)
        return run_reshards(cluster, print, options.moves)
    faults = run_faults(cluster, print)
    return faults + run_reshards(cluster, print, 2) if options.against == "slotcast" else faults


@pytest.fixture(scope="module")
def fault_verdicts(request, options):
    """Takes every client's loop and cache through the faults at once."""
    verdicts = {client: [] for client in clients_of(request, test_faults_under_load)}
    loops = []
    with keeping_logs(new_cluster(options), options.keep_logs) as cluster:
        for client in verdicts:
            for program, judged in ((client.loop, judge), (client.cache, judge_cache)):
                if program:
                    process = start_loop(list(map(str, program)), HERE / client.folder, environment_of(cluster))
                    request.addfinalizer(process.kill)
                    loops.append((client, judged, process))
        faults = bring_faults(cluster, options)
        for _, _, process in loops:
            process.stdin.close()
        for client, judged, process in loops:
            try:
                verdicts[client] += judged(client, faults, finish_loop(process), options.against == "slotcast")
            except RuntimeError as error:
                verdicts[client].append(("the loop ends", str(error)))
    return verdicts


@group("last")
@pytest.mark.alone  # What a fault may cost a client depends on how soon other nodes take over.
def test_faults_under_load(client, fault_verdicts, subtests):
    for verdict in fault_verdicts[client]:
        report(subtests, *verdict)
