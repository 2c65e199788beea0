"""What a replica answers."""

import functools
import hashlib
import itertools
import re
from collections.abc import Callable

from deployments import TAG, Deployment, Host
from harness import HOST, Redis, wait
from probe import Frame, Observations, Probe, ask, command_names, error_class
from resp import fields

KEY = f"{TAG}string"
SCRIPT = "return redis.call('get',KEYS[1])"
LIBRARY = "#!lua name=lib\nredis.register_function{function_name='f',callback=function() return 1 end,flags={'no-writes'}}"
# Each group of commands finds a key of its own type, with an element called 1.
CONTENTS = ["SET generic 1", "SET bitmap 1", "HSET hash 1 1", "RPUSH list 1 1", "SADD set 1", "ZADD sorted-set 1 1", "GEOADD geo 1 1 1"]
CONTENTS += ["PFADD hyperloglog 1", "XADD stream 1 1 1", "SET string 1"]
# These would change the deployment or start a replication stream. They are for operators and other servers.
UNSENT = re.compile(r"SHUTDOWN|P?SYNC|REPLCONF|DEBUG|PFSELFTEST|CLUSTER (FAILOVER|RESET|MEET|BUMPEPOCH|(ADD|DEL|FLUSH|SET|SYNC)SLOT.*)")
# No two servers give these the same reply, so only its type is compared.
INDIVIDUAL = re.compile(
    r".* HELP|ACL (CAT|GENPASS|GETUSER|LIST|LOG)|CLIENT (ID|INFO|LIST)|COMMAND( COUNT| DOCS| INFO| LIST)?|(LATENCY|MEMORY|SLOWLOG) .*"
    r"|CLUSTER (INFO|LINKS|MYID|MYSHARDID|NODES|SHARDS|SLOTS)|MODULE LIST|OBJECT IDLETIME|XINFO STREAM"
    r"|BGSAVE|(FUNCTION )?DUMP|HELLO|INFO|LASTSAVE|LOLWUT|ROLE|TIME"
)


def sha(text: str) -> str:
    return hashlib.sha1(text.encode()).hexdigest()


# For the commands whose documentation does not yield a meaningful request.
ARGUMENTS = {
    **dict.fromkeys(["EVAL", "EVAL_RO"], (SCRIPT, 1, KEY)),
    **dict.fromkeys(["EVALSHA", "EVALSHA_RO"], (sha(SCRIPT), 1, KEY)),
    **dict.fromkeys(["FCALL", "FCALL_RO"], ("f", 1, KEY)),
    **dict.fromkeys(["REPLICAOF", "SLAVEOF"], (HOST, "no-port")),
    **dict.fromkeys(["SSUBSCRIBE", "SUNSUBSCRIBE", "KEYS"], (KEY,)),
    "CLUSTER COUNTKEYSINSLOT": (3300,),
    "CLIENT KILL": ("ID", 999999),
    "CONFIG GET": ("maxmemory",),
    "FUNCTION LOAD": ("REPLACE", LIBRARY),
    "MIGRATE": (HOST, "no-port", KEY, 0, 1),
    "SCAN": (0, "MATCH", KEY, "COUNT", 100000),
    "SCRIPT LOAD": (SCRIPT,),
    "SELECT": (0,),
    "SPUBLISH": (KEY, 1),
    "WAITAOF": (0, 0, 1),
}


def required(argument: dict[str, Frame], key: str) -> list[object]:
    """The fewest words that satisfy an argument of COMMAND DOCS."""
    if "flags" in argument and "optional" in argument["flags"].plain():
        return []
    words: list[object] = [argument["token"].value] if "token" in argument else []
    kind = argument["type"].value
    if kind in ("oneof", "block"):
        for part in argument["arguments"].value[: 1 if kind == "oneof" else None]:
            words += required(part.pairs(), key)
    elif kind != "pure-token":
        words.append(key if kind == "key" else 0 if argument["name"].value == "cursor" else 1)
    return words


@functools.cache
def requests() -> dict[str, list[object]]:
    """One for each command of Redis 8."""
    redis = Redis("redis8")
    found = {}
    for name in sorted(command_names(redis.port)):
        docs = ask(redis.port, "COMMAND", "DOCS", name.replace(" ", "|")).value[1].pairs()
        arguments = docs["arguments"].value if "arguments" in docs else []
        words = [word for argument in arguments for word in required(argument.pairs(), TAG + docs["group"].value)]
        if not UNSENT.fullmatch(name):
            found[name] = [*name.split(), *ARGUMENTS.get(name, words)]
    redis.kill()
    return found


def summary(name: str, reply: Frame, master: Host) -> str:
    if reply.kind == "-":
        return reply.value.replace(f":{master.master_port}", ":master") if reply.value.startswith("MOVED") else error_class(reply)
    if name == "RANDOMKEY":
        return str(reply)[: len(TAG) + 1]
    if name in ("PUBLISH", "SPUBLISH") or name.startswith("PUBSUB"):
        return reply.kind  # The subscriber of an earlier request may still be counted.
    return reply.kind if INDIVIDUAL.fullmatch(name) else str(reply)


def reads(host: Host) -> bool:
    with Probe(host.replica_port) as probe:
        probe.ask("READONLY")
        return probe.ask("GET", KEY).value == "1"


def filled(deployment: Deployment) -> tuple[Host, Host]:
    """Writes the keys, and returns their master and a replica that has them."""
    master = deployment.listed_by(deployment.hosts[0])
    for host in deployment.hosts:
        ask(host.master_port, "FUNCTION", "LOAD", LIBRARY)
    for command, key, *words in map(str.split, CONTENTS):
        master.servers[0].call(command, TAG + key, *words)
    wait("the replicas have the keys", lambda: all(map(reads, deployment.others(master))))
    return master, deployment.others(master)[0]


def conversations() -> dict[str, list[tuple[object, ...]]]:
    """Requests that depend on each other, by subject."""
    run = ("EVALSHA_RO", sha(SCRIPT), 1, KEY)
    exists = ("SCRIPT", "EXISTS", sha(SCRIPT))
    flush = ("SCRIPT", "FLUSH")
    return {
        "SCRIPT LOAD": [flush, run, ("SCRIPT", "LOAD", SCRIPT), exists, run, flush, exists, run, ("SCRIPT", "LOAD", "not Lua")],
        "SCRIPT FLUSH": [("SCRIPT", "LOAD", SCRIPT), (*flush, "never"), exists, (*flush, "ASYNC"), exists],
        "EVALSHA_RO after EVAL_RO": [flush, ("EVAL_RO", SCRIPT, 1, KEY), run],
        "SCRIPT LOAD in MULTI": [("MULTI",), ("SCRIPT", "LOAD", SCRIPT), ("EXEC",)],
        "CLIENT CACHING": [("CLIENT", "TRACKING", "ON", "OPTIN"), ("CLIENT", "CACHING", "YES"), ("MULTI",), ("GET", KEY), ("EXEC",)],
        "EXEC": [("MULTI",), ("SET", KEY, 2), ("EXEC",)],
        "READWRITE": [("READWRITE",), ("GET", KEY)],
    }


def commands(deployment: Deployment) -> Observations:
    master, replica = filled(deployment)
    seen = state(replica, master, "healthy")
    talks = [*((name, [words]) for name, words in requests().items()), *conversations().items()]
    # A follower that led while the cluster formed passes these on to the leader.
    talks.sort(key=lambda talk: talk[0] in ("FLUSHALL", "FLUSHDB", "FUNCTION FLUSH"))
    for (name, talk), protocol, mode in itertools.product(talks, (2, 3), ("with", "without")):
        with Probe(replica.replica_port, protocol) as probe:
            if mode == "with":
                probe.ask("READONLY")
            if name.startswith("EVALSHA"):
                probe.ask("SCRIPT", "LOAD", SCRIPT)
            replies = [summary(name, probe.ask(*words), master) for words in talk]
            seen[f"{name} {mode} READONLY", f"RESP{protocol} {talk}"] = replies
        if name in ("BGSAVE", "BGREWRITEAOF"):
            wait("the save has ended", lambda: not re.search("_in_progress:1", ask(replica.replica_port, "INFO", "persistence").value))
    for field in fields(ask(replica.replica_port, "INFO", "replication").value):
        seen[field, "in INFO replication"] = "present"
    return seen


def state(replica: Host, master: Host, case: str) -> Observations:
    """What clients check before and while they read from a replica."""
    with Probe(replica.replica_port) as probe:
        role = probe.ask("ROLE").plain()
        replication = fields(probe.ask("INFO", "replication").value)
        seen = {
            "ROLE": [role[0], role[2] == str(master.master_port)],
            "HELLO": [probe.ask("HELLO").pairs()[field] for field in ("mode", "role")],
            "role": replication["role"],
            "master_port": replication.get("master_port") == str(master.master_port),
            "master_link_status": replication.get("master_link_status"),
            "cluster_state": fields(probe.ask("CLUSTER", "INFO").value)["cluster_state"],
            "CLUSTER NODES": re.findall(r"myself,(\w+)", probe.ask("CLUSTER", "NODES").value),
        }
        for words in (("READONLY",), ("PING",), ("SET", KEY, 1), ("GET", KEY), ("DBSIZE",), ("SCRIPT", "LOAD", SCRIPT)):
            seen[words[0]] = summary(words[0], probe.ask(*words), master)
    return {(f"{subject} when cut off" if case == "cut off" else subject, case): value for subject, value in seen.items()}


def has_settled(deployment: Deployment, hosts: list[Host]) -> bool:
    """Whether one of the hosts is the master, and the others follow it."""
    master, *rivals = set(map(deployment.listed_by, hosts))
    if rivals or master not in hosts or ask(master.master_port, "SET", KEY, 1).kind == "-":
        return False
    following = [str(master.master_port), "connected"]
    return all(ask(host.replica_port, "ROLE").plain()[2:4] == following and reads(host) for host in hosts if host is not master)


def loss_of_master(how: str) -> Callable[[Deployment], Observations]:
    def scenario(deployment: Deployment) -> Observations:
        lost, _ = filled(deployment)
        rest = deployment.others(lost)
        lost.end(how)
        deployment.promote(rest[0])
        wait("the master is replaced", lambda: has_settled(deployment, rest))
        master = deployment.listed_by(rest[0])
        return state(deployment.others(lost, master)[0], master, how)

    return scenario


def start_and_partition(deployment: Deployment) -> Observations:
    master, replica = filled(deployment)
    replica.end("death")
    replica.start()
    wait("the replica is back", lambda: has_settled(deployment, deployment.hosts))
    seen = state(replica, master, "start")
    with deployment.isolating(replica):
        wait("the replica misses both peers", lambda: ask(replica.replica_port, "CLUSTER", "NODES").value.count("fail") >= 2)
        wait("it is down", lambda: "cluster_state:fail" in ask(replica.replica_port, "CLUSTER", "INFO").value and not reads(replica))
        return seen | state(replica, master, "cut off")
