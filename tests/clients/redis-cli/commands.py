"""usage: pytest commands.py    (CLUSTER_NODE=host:port; CLI=valkey-cli: that instead of redis-cli)
redis-cli and redis-benchmark (Debian's redis-tools) as an operator uses them."""

import contextlib
import os
import re
import subprocess
import tempfile
import time

from clusters import SingleNode
from launcher import Process, located
from loopback import free_base_port
from resp import ask
from waiting import wait_until

CLI = os.environ.get("CLI", "redis-cli")
HOST, PORT = os.environ["CLUSTER_NODE"].split(":")
FOLDER = os.environ.get("CLUSTER_TLS")
SECURITY = ["--tls", "--cacert", f"{FOLDER}/ca.crt", "--cert", f"{FOLDER}/node.crt", "--key", f"{FOLDER}/node.key"] if FOLDER else []
BINARY = os.environ["SLOTCAST_BINARY"]
LIMIT_S = 120


def run(*words, typed=None):
    done = subprocess.run([str(w) for w in words], input=typed, capture_output=True, text=True, timeout=LIMIT_S)
    output = done.stdout + done.stderr
    assert done.returncode == 0, f"{words} ended with {done.returncode}: {output}"
    return output


def cli(*words, port=PORT, typed=None):
    return run(CLI, *SECURITY, "-h", HOST, "-p", port, *words, typed=typed).rstrip("\n")


def contains(text, *parts):
    for part in parts:
        assert part in text, f"no {part!r} in {text!r}"


def master_ports():
    """The masters with slots, as CLUSTER NODES lists them: port -> [(first slot, last slot)]."""
    masters = {}
    for line in cli("cluster", "nodes").splitlines():
        part = line.split()
        if "master" in part[2] and len(part) > 8:
            ranges = [[int(slot) for slot in r.split("-")] for r in part[8:]]
            masters[part[1].split("@")[0].split(":")[1]] = [(r[0], r[-1]) for r in ranges]
    return masters


def owner_of(key):
    slot = int(cli("cluster", "keyslot", key))
    return next(port for port, ranges in master_ports().items() if any(a <= slot <= b for a, b in ranges)), slot


def flush():
    for port in master_ports():
        assert cli("flushall", port=port) == "OK"


def test_follows_redirects_to_every_master():
    for i in range(30):
        assert cli("-c", "set", f"k{i}", i) == "OK"
    assert [cli("-c", "get", f"k{i}") for i in range(30)] == [str(i) for i in range(30)]


def test_reshards():
    keys = [f"{{{tag}}}{i}" for tag in range(40) for i in range(3)]
    for key in keys:
        assert cli("-c", "set", key, key) == "OK"
    ids = {line.split()[1].split("@")[0].split(":")[1]: line.split()[0] for line in cli("cluster", "nodes").splitlines()}
    (one, slots), (other, _) = list(master_ports().items())[:2]
    count = lambda port: sum(last - first + 1 for first, last in master_ports()[port])
    for source, target in [(one, other), (other, one)]:
        before = count(target)
        words = ["--cluster-from", ids[source], "--cluster-to", ids[target], "--cluster-slots", 25, "--cluster-yes"]
        run(CLI, *SECURITY, "--cluster", "reshard", f"{HOST}:{PORT}", *words)
        assert count(target) == before + 25
    assert [cli("-c", "get", key) for key in keys] == keys


def test_without_c_shows_moved():
    port, slot = owner_of("hello")
    wrong = next(p for p in master_ports() if p != port)
    assert cli("get", "hello", port=wrong) == f"MOVED {slot} {HOST}:{port}"


def test_resp3_shows_maps():
    cli("-c", "hset", "h", "f", "v")
    port, _ = owner_of("h")
    contains(cli("-3", "--no-raw", "hgetall", "h", port=port), '1# "f" => "v"')
    contains(cli("-3", "--no-raw", "hello", port=port), '"server" => "redis"', '"proto" => (integer) 3', '"mode" => "cluster"')


def test_commands_from_standard_input():
    typed = "set {piped}a 1\nincr {piped}a\nget {piped}a\nmulti\nset {piped}b 2\nget {piped}b\nexec\nnosuch command\n"
    port, _ = owner_of("{piped}")
    lines = cli(port=port, typed=typed).splitlines()
    assert lines[:4] + lines[4:6] + lines[6:8] == ["OK", "2", "2", "OK", "QUEUED", "QUEUED", "OK", "2"]
    contains(lines[8], "ERR unknown command")


def test_mass_insertion_with_pipe():
    port, _ = owner_of("{mass}")
    raw = "".join(f"*3\r\n$3\r\nSET\r\n${len(k)}\r\n{k}\r\n$1\r\nv\r\n" for k in (f"{{mass}}{i}" for i in range(20_000)))
    contains(cli("--pipe", port=port, typed=raw), "errors: 0, replies: 20000")


def test_inline_commands():
    script = f"exec 3<>/dev/tcp/{HOST}/{PORT}; printf 'PING\\r\\nECHO \"two words\"\\r\\nQUIT\\r\\n' >&3; cat <&3"
    assert run("bash", "-c", script) == "+PONG\n$9\ntwo words\n+OK\n"


def test_scan_option_walks_each_node():
    flush()
    for i in range(40):
        cli("-c", "set", f"scan:{i}", "v")
    found = [key for port in master_ports() for key in cli("--scan", "--pattern", "scan:*", port=port).split()]
    assert sorted(found) == sorted(f"scan:{i}" for i in range(40))
    assert sum(int(cli("dbsize", port=port)) for port in master_ports()) == 40


def test_bigkeys_and_memkeys():
    port, _ = owner_of("scan:1")
    cli("set", "scan:1", "x" * 5000, port=port)
    contains(cli("--bigkeys", port=port), 'Biggest string found', "scan:1", "5000 bytes")
    contains(cli("--memkeys", port=port), 'Biggest string found', "scan:1")


def test_cluster_check():
    text = cli("--cluster", "check", f"{HOST}:{PORT}")
    contains(text, "[OK] All nodes agree about slots configuration.", "[OK] All 16384 slots covered.")
    for wrong in ("[ERR]", "[WARNING]"):
        assert wrong not in text, text


def test_cluster_info():
    text = cli("--cluster", "info", f"{HOST}:{PORT}")
    assert re.search(r"\[OK\] 40 keys in 3 (masters|primaries)", text), text
    assert len(re.findall(r"\d+ keys \| \d+ slots", text)) == 3


def test_cluster_import_takes_another_server_s_keys_over():
    with SingleNode("redis") as server:
        port = server.port
        flush()
        cli(port=port, typed="".join(f"set import:{i} {i}\n" for i in range(30)) + "zadd import:z 1.5 a\nxadd import:s 1-1 f v\n")
        cli("--cluster", "import", f"{HOST}:{PORT}", "--cluster-from", f"{HOST}:{port}")
        assert cli("dbsize", port=port) == "0"
    assert [cli("-c", "get", f"import:{i}") for i in range(30)] == [str(i) for i in range(30)]
    assert (cli("-c", "zscore", "import:z", "a"), cli("-c", "xlen", "import:s")) == ("1.5", "1")


def test_cluster_call_reaches_every_node():
    text = cli("--cluster", "call", "--cluster-only-masters", f"{HOST}:{PORT}", "ping")
    assert len(re.findall(r":\d+: PONG", text)) == 3


def test_cluster_introspection():
    contains(cli("cluster", "info"), "cluster_state:ok", "cluster_slots_assigned:16384", "cluster_slots_ok:16384", "cluster_size:3")
    assert re.fullmatch(r"[0-9a-f]{40}", cli("cluster", "myid"))
    contains(cli("cluster", "help"), "SLOTS", "KEYSLOT")
    assert cli("cluster", "keyslot", "{user1000}.following") == cli("cluster", "keyslot", "{user1000}.followers")
    shards = cli("--json", "-3", "cluster", "shards") if supports_json() else None
    assert shards is None or shards.count('"slots"') == 3, shards


def supports_json():
    return "--json" in subprocess.run([CLI, "--help"], capture_output=True, text=True).stderr


def test_all_nodes_give_the_same_view():
    views = set()
    for port in master_ports():
        lines = [line.split() for line in cli("cluster", "nodes", port=port).splitlines()]
        views.add(tuple(sorted((part[0], *part[8:]) for part in lines if len(part) > 8)))
    assert len(views) == 1


def test_command_docs_and_info():
    contains(cli("command", "docs", "get"), "summary")
    assert cli("command", "info", "get").splitlines()[:2] == ["get", "2"]
    assert cli("command", "getkeys", "mset", "a", "1", "b", "2") == "a\nb"
    assert int(cli("command", "count")) > 80


def test_client_name_and_info():
    lines = cli(typed="client setname a-test\nclient getname\nclient info\nclient id\n").splitlines()
    assert lines[:2] == ["OK", "a-test"]
    contains(lines[2], "name=a-test", f"id={lines[3]} ")


def test_tracking_pushes_an_invalidation():
    """A RESP3 redis-cli reads a key; another client writes it; the first is told."""
    cli("-c", "set", "tracked", "1")
    port, _ = owner_of("tracked")
    watcher = subprocess.Popen([CLI, *SECURITY, "-3", "--show-pushes", "yes", "-h", HOST, "-p", port], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                               text=True, bufsize=1)
    try:
        watcher.stdin.write("client tracking on\nget tracked\n")
        assert [watcher.stdout.readline().strip(), watcher.stdout.readline().strip()] == ["OK", "1"]
        cli("set", "tracked", "2", port=port)
        said, deadline = "", time.monotonic() + 5
        while "tracked" not in said:  # redis-cli prints pushes only with the next command's reply
            assert time.monotonic() < deadline, f"no push within 5 s, only {said!r}"
            watcher.stdin.write("ping\n")
            said += watcher.stdout.readline()
    finally:
        watcher.kill()
        watcher.wait()
    contains(said, "invalidate", "tracked")


def test_a_subscriber_prints_what_is_published_at_another_node():
    for flags in ([], ["-3"]):
        watcher = subprocess.Popen([CLI, *SECURITY, *flags, "--no-raw", "-h", HOST, "-p", PORT, "psubscribe", "ne?s"], stdin=subprocess.DEVNULL,
                                   stdout=subprocess.PIPE, text=True, bufsize=1)
        try:
            said = ""
            while "psubscribe" not in said or "(integer) 1" not in said:
                said += watcher.stdout.readline()
            other = next(port for port in master_ports() if port != PORT)
            assert cli("publish", "news", "hello", port=other) == "0"
            while '"hello"' not in said:
                said += watcher.stdout.readline()
        finally:
            watcher.kill()
            watcher.wait()
        contains(said, '"pmessage"', '"ne?s"', '"news"')


def test_benchmark_against_the_cluster():
    text = run("redis-benchmark", *SECURITY, "-h", HOST, "-p", PORT, "--cluster", "-q", "-t", "set,get,incr,hset,mset", "-n", 20_000, "-r", 1000, "-P", 8)
    for name in ("SET", "GET", "INCR", "HSET", "MSET"):
        assert re.search(rf"^{name}.*: \d+\.\d+ requests per second", text.replace("\r", "\n"), re.M), text
    assert "error" not in text.lower(), text
    flush()


def test_makes_a_cluster_as_the_tutorial_does_and_adds_a_node():
    tutorial = "cluster-enabled yes\ncluster-config-file nodes.conf\ncluster-node-timeout 5000\nappendonly yes\n"
    base = free_base_port(4)
    ports = range(base, base + 4)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as nodes:
        for port in ports:
            with open(os.path.join(folder, f"{port}.conf"), "w") as file:
                file.write(f"port {port}\n{tutorial}")
            nodes.enter_context(Process("node", [located(BINARY), file.name]))
        wait_until("the nodes answer", lambda: all(ask(port, "PING") for port in ports), LIMIT_S)
        made = run(CLI, "--cluster", "create", *addresses[:3], "--cluster-replicas", "0", "--cluster-yes")
        contains(made, "All nodes agree about slots configuration", "All 16384 slots covered")
        assert run(CLI, "-c", "-p", ports[0], "set", "k", "v") == "OK\n"
        contains(run(CLI, "--cluster", "add-node", addresses[3], addresses[0]), "New node added correctly")
        wait_until("the node has joined", lambda: len(run(CLI, "-p", ports[3], "cluster", "nodes").splitlines()) >= 4, LIMIT_S)


if SECURITY:  # The shell and the servers that these tests start speak no TLS.
    del test_inline_commands
    del test_cluster_import_takes_another_server_s_keys_over
    del test_makes_a_cluster_as_the_tutorial_does_and_adds_a_node
