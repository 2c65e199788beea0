"""What a Sentinel answers and publishes."""

import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from deployments import NAME, Deployment, Host, RedisSentinels
from harness import HOST, wait
from probe import CLOSED, Frame, Observations, Probe, ask, command_names, error_class
from resp import encode, fields

# One connection a line. Every command of a real Sentinel must be here, or among the exceptions below.
REQUESTS = f"""
PING; PING a; PING a b; ECHO a; ROLE; GET a; SELECT 0; READONLY; MULTI; RESET; CLUSTER SLOTS; CONFIG GET port; PUBLISH a b; QUIT
AUTH a; AUTH default a; AUTH nobody a; HELLO; HELLO 4; HELLO 3 AUTH default a SETNAME b; CLIENT GETNAME; HELLO 2
INFO; INFO sentinel; INFO nothing; SHUTDOWN ABORT
SUBSCRIBE a; PSUBSCRIBE b*; PING; PING a; UNSUBSCRIBE; PUNSUBSCRIBE b*; UNSUBSCRIBE; PING
CLIENT ID; CLIENT GETNAME; CLIENT SETNAME a; CLIENT GETNAME; CLIENT SETINFO LIB-NAME a; CLIENT SETINFO a b; CLIENT HELP; CLIENT ID a
CLIENT INFO; CLIENT LIST; CLIENT LIST TYPE master; CLIENT KILL ID 999999; CLIENT KILL TYPE master; CLIENT REPLY ON; CLIENT NO-EVICT ON
CLIENT NO-TOUCH ON; CLIENT PAUSE 0; CLIENT UNPAUSE; CLIENT UNBLOCK 999999; CLIENT MAINT_NOTIFICATIONS ON; CLIENT CAPA redirect
CLIENT GETREDIR; CLIENT CACHING YES; CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; CLIENT TRACKINGINFO; PING; CLIENT TRACKINGINFO
CLIENT TRACKING ON OPTOUT NOLOOP; CLIENT GETREDIR; CLIENT TRACKING OFF; CLIENT TRACKING ON PREFIX a: BCAST; CLIENT TRACKINGINFO
COMMAND; COMMAND COUNT; COMMAND HELP; COMMAND INFO sentinel; COMMAND DOCS sentinel; COMMAND LIST FILTERBY PATTERN sentinel|my*
COMMAND LIST FILTERBY PATTERN get; COMMAND GETKEYS get a; COMMAND GETKEYSANDFLAGS get a
ACL WHOAMI; ACL CAT; ACL GENPASS; ACL HELP; ACL USERS; ACL LIST; ACL GETUSER default; ACL LOG; ACL DRYRUN default ping
ACL SETUSER a; ACL DELUSER a; ACL LOAD; ACL SAVE
SENTINEL MASTERS; SENTINEL MASTER {NAME}; SENTINEL REPLICAS {NAME}; SENTINEL SLAVES {NAME}; SENTINEL SENTINELS {NAME}
SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}; SENTINEL CKQUORUM {NAME}; SENTINEL MYID; SENTINEL HELP; SENTINEL PENDING-SCRIPTS
SENTINEL MASTER a; SENTINEL REPLICAS a; SENTINEL SENTINELS a; SENTINEL GET-MASTER-ADDR-BY-NAME a; SENTINEL CKQUORUM a
SENTINEL FAILOVER a; SENTINEL RESET a; SENTINEL MASTER; SENTINEL NOTHING; SENTINEL INFO-CACHE {NAME}
SENTINEL CONFIG GET *; SENTINEL DEBUG; SENTINEL FLUSHCONFIG; SENTINEL SIMULATE-FAILURE HELP; SENTINEL SET {NAME} parallel-syncs 1
SENTINEL MONITOR {NAME} {HOST} no-port 1; SENTINEL REMOVE a
"""
VOTING = {"SENTINEL IS-MASTER-DOWN-BY-ADDR"}
CONTAINERS = {"ACL", "CLIENT", "COMMAND", "SENTINEL"}
# No two servers give these the same reply, so only its type is compared.
INDIVIDUAL = re.compile(r".* HELP|CLIENT (ID|INFO|LIST)|COMMAND( COUNT| INFO| DOCS)?|ACL (CAT|GENPASS)")
INDIVIDUAL_FIELDS = {"id", "version", "config-epoch", "redis_version", "uptime_in_seconds", "connected_clients"}
INDIVIDUAL_FIELDS |= {"server_time_usec", "maxclients", "pubsub_clients", "tracking_clients", "down-after-milliseconds", "s-down-time"}
# Redis says `disconnected` only between two attempts to connect. `master_down` is another Sentinel's last answer, which may be about
# the former master if it came after the switch.
PASSING_FLAGS = {"disconnected", "master_down"}
# After a failure Redis shows in these what its last poll has found, if there was one. The flags are compared apart.
POLLED_FIELDS = {"runid", "flags", "role-reported", "master-link-status", "master-link-down-time", "master-host", "master-port"}
# The manual lists these sections of INFO as a whole, and of the others each field.
ABSENT_SECTIONS = {"stats", "cpu"}
DESCRIPTIONS = [("MASTER", NAME), ("MASTERS",), ("REPLICAS", NAME), ("SLAVES", NAME), ("SENTINELS", NAME)]
DESCRIBING = {"HELLO", "SENTINEL MASTER", "SENTINEL MASTERS", "SENTINEL REPLICAS", "SENTINEL SLAVES", "SENTINEL SENTINELS"}
# The channels that client libraries act on. The others trace the Sentinels' election and its steps.
CHANNELS = {"+switch-master", "+sdown", "-sdown", "+odown", "+slave", "+sentinel"}
CHANNELS |= {"+reboot", "+elected-leader", "+failover-end", "+slave-reconf-done"}


class Observer:
    """Looks at one host's Sentinel. In what it notes, ports become `first`, for those of the host `first`, or `other`."""

    def __init__(self, deployment: Deployment, host: Host, first: Host) -> None:
        self.deployment = deployment
        self.port = host.sentinel_port
        self.first = first
        self.seen: Observations = {}
        self.events: list[tuple[str, str]] = []
        self.subscriber = Probe(self.port)
        self.subscriber.ask("PSUBSCRIBE", "*")

    def anonymous(self, value: object) -> str:
        text = re.sub("[0-9a-f]{40}", "ID", str(value))
        for host in self.deployment.hosts:
            ports = rf"\b({host.master_port}|{host.replica_port}|{host.sentinel_port})\b"
            text = re.sub(ports, "first" if host is self.first else "other", text)
        return text

    def note_reply(self, name: str, case: str, reply: Frame) -> None:
        self.seen[name, case] = reply.kind
        if reply.kind == "-":
            self.seen[name, case] = error_class(reply)
        elif name == "INFO":
            self.note_sections(case, reply.value)
        elif name in DESCRIBING:
            for number, instance in enumerate([reply] if name in ("HELLO", "SENTINEL MASTER") else reply.value):
                for field, value in instance.pairs().items():
                    shown = value.kind if field in INDIVIDUAL_FIELDS else self.anonymous(value)
                    self.seen[field, f"{case}, instance {number}"] = (instance.kind, shown)
        elif name in ("CLIENT INFO", "CLIENT LIST"):
            for field in re.findall(r"(\S+?)=\S*", reply.value):
                self.seen[f"{field} of a client", case] = "present"
        elif name == "COMMAND DOCS":
            for field in reply.value[1].pairs():
                self.seen[f"{field} of a command", case] = "present"
        elif not INDIVIDUAL.fullmatch(name):
            self.seen[name, case] = self.anonymous(reply)

    def note_sections(self, case: str, text: str) -> None:
        for section in text.split("# ")[1:]:
            title = section.split()[0].lower()
            self.seen[f"INFO {title}", case] = "present"
            if title not in ABSENT_SECTIONS:
                for field, value in fields(section).items():
                    self.seen[field, case] = field in INDIVIDUAL_FIELDS or self.anonymous(value)

    def note_fields(self, case: str, is_cut_off: bool = False) -> None:
        """Of INFO and of every instance. A node that is cut off has no instance that is up, and Redis has another quorum there."""
        unequal = INDIVIDUAL_FIELDS | POLLED_FIELDS | ({"quorum"} if is_cut_off else set())
        for protocol in (2, 3):
            with Probe(self.port, protocol) as probe:
                self.note_reply("INFO", f"{case}, RESP{protocol}", probe.ask("INFO"))
                for request in DESCRIPTIONS:
                    reply = probe.ask("SENTINEL", *request)
                    for instance in map(Frame.pairs, [reply] if request[0] == "MASTER" else reply.value):
                        state = "down" if "s_down" in instance["flags"].value else "up"
                        if is_cut_off and state == "up":
                            continue
                        where = f"{case}, RESP{protocol} {request[0]}, {self.anonymous(instance['port'].value)} is {state}"
                        for field, value in instance.items():
                            self.seen[field, where] = value.kind if field in unequal else self.anonymous(value)

    def note_down_times(self, case: str, failed_at: float) -> None:
        """They count milliseconds from the failure, whenever a client has connected."""
        least_ms = 100
        time.sleep(least_ms / 1000)
        times = [int(instance["s-down-time"].value) for instance in instances_at(self.port) if "s-down-time" in instance]
        most_ms = (time.monotonic() - failed_at) * 1000
        self.seen["s-down-time", f"{case}, within its bounds"] = {least_ms <= down_ms <= most_ms for down_ms in times}

    def has_heard(self, channel: str) -> bool:
        """Reads the events up to the reply to a PING."""
        message = self.subscriber.ask("PING").plain()
        while message[0] != "pong":
            self.events.append((message[2], self.anonymous(message[3])))
            message = self.subscriber.frame().plain()
        return any(heard == channel for heard, _ in self.events)

    def note_events(self, case: str, last_of_redis: str) -> None:
        """Redis goes on reconfiguring after its replies have settled, up to the event `last_of_redis`."""
        wait(last_of_redis, lambda: self.has_heard(last_of_redis) or not isinstance(self.deployment, RedisSentinels))
        for channel, text in self.events:
            subject = text.split(" @ ")[0]
            # Whether a Sentinel is missed before or after the switch, and by how many, is a race.
            text = subject if text.startswith("sentinel") else re.sub(r"#quorum \d", "#quorum N", text)
            if channel in CHANNELS and ("first" in subject or not channel.endswith("sdown")):
                self.seen[channel, f"{case}: {text}"] = "published"
        self.events.clear()

    def note_state(self, case: str) -> None:
        for request in ("GET-MASTER-ADDR-BY-NAME", "CKQUORUM"):
            self.note_reply(f"SENTINEL {request}", case, ask(self.port, "SENTINEL", request, NAME))
        self.seen["flags", case] = sorted((self.anonymous(port), flags) for port, flags in flags_at(self.port))
        self.note_fields(case)

    def wait_for_down(self, count: int) -> None:
        wait(f"{count} instances are down", lambda: count_down(self.port) == count)


def instances_at(port: int) -> list[dict[str, Frame]]:
    requests = [("MASTERS",), ("REPLICAS", NAME), ("SENTINELS", NAME)]
    return [instance.pairs() for request in requests for instance in ask(port, "SENTINEL", *request).value]


def flags_at(port: int) -> list[tuple[str, list[str]]]:
    """Of all instances, with their ports."""
    return [(instance["port"].value, sorted(set(instance["flags"].value.split(",")) - PASSING_FLAGS)) for instance in instances_at(port)]


def is_connected(port: int) -> bool:
    """Redis lists a Sentinel as soon as it hears of it, and connects to it a moment later."""
    return not any("disconnected" in instance["flags"].value for instance in instances_at(port))


def count_down(port: int) -> int | None:
    """None until the Sentinel knows the master, two replicas and two other Sentinels."""
    instances = flags_at(port)
    return sum("s_down" in flags for _, flags in instances) if len(instances) == 5 else None


def settled(deployment: Deployment) -> Host:
    """Waits until all Sentinels know each other and agree, and returns the master."""

    def knows_all(host: Host) -> bool:
        links = [replica.pairs()["master-link-status"].value for replica in ask(host.sentinel_port, "SENTINEL", "REPLICAS", NAME).value]
        return count_down(host.sentinel_port) == 0 and links == ["ok", "ok"] and is_connected(host.sentinel_port)

    wait("the Sentinels agree", lambda: all(map(knows_all, deployment.hosts)) and len(set(map(deployment.named_by, deployment.hosts))) == 1)
    return deployment.named_by(deployment.hosts[0])


def watching_the_master(deployment: Deployment) -> Observer:
    master = settled(deployment)
    host = deployment.others(master)[0]
    deployment.let_decide(host)
    return Observer(deployment, host, master)


@contextmanager
def sampling(observer: Observer, case: str) -> Iterator[None]:
    """Asks every Sentinel for the master all the while, and notes which kinds of answers come, and which fields."""
    done = threading.Event()
    master_fields: set[str] = set()

    def sample() -> set[str]:
        kinds = set()
        while not done.wait(0.01):
            master_fields.update(ask(observer.port, "SENTINEL", "MASTER", NAME).pairs())
            for host in observer.deployment.hosts:
                reply = ask(host.sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)
                if reply != CLOSED:
                    kinds.add(re.sub(r"\d+", "N", str(reply)))
        return kinds

    with ThreadPoolExecutor(1) as pool:
        kinds = pool.submit(sample)
        try:
            yield
        finally:
            done.set()
    observer.seen["SENTINEL GET-MASTER-ADDR-BY-NAME", f"during {case}"] = kinds.result()
    # slotcast names a dead master only where it cannot replace it, so `partition` compares that master's s-down-time.
    for field in master_fields - {"s-down-time"}:
        observer.seen[field, f"the master during {case}"] = "present"


def commands(deployment: Deployment) -> Observations:
    master = settled(deployment)
    deployment.let_decide(master)
    observer = Observer(deployment, master, master)
    sent = set()
    for protocol in (2, 3):
        for number, line in enumerate(REQUESTS.strip().splitlines()):
            with Probe(observer.port, protocol) as probe:
                for place, request in enumerate(line.split("; ")):
                    words = request.split()
                    name = " ".join(words[: 2 if words[0] in CONTAINERS else 1])
                    sent.add(name)
                    observer.note_reply(name, f"RESP{protocol} {number}.{place} {request}", probe.ask(*words))
        with Probe(observer.port, protocol) as probe:
            probe.send(encode("CLIENT", "REPLY", "SKIP") + encode("PING", "skipped"))
            observer.note_reply("CLIENT REPLY", f"RESP{protocol} SKIP", probe.ask("PING"))
            probe.ask("SUBSCRIBE", "a")
            observer.note_reply("ROLE while subscribed", f"RESP{protocol}", probe.ask("ROLE"))
    if isinstance(deployment, RedisSentinels):
        unsent = command_names(observer.port) - sent - VOTING
        assert not unsent, f"REQUESTS lacks {unsent}"
    return observer.seen


def loss_of_master(how: str) -> Callable[[Deployment], Observations]:
    def scenario(deployment: Deployment) -> Observations:
        observer = watching_the_master(deployment)
        with sampling(observer, f"a {how} and a start"):
            failed_at = time.monotonic()
            observer.first.end(how)
            wait("the master is replaced", lambda: observer.has_heard("+switch-master"))
            observer.wait_for_down(2)
            observer.note_state(how)
            observer.note_down_times(how, failed_at)
            observer.note_events(how, "+failover-end")
            observer.seen["SET", how] = ask(deployment.named_by(deployment.at(observer.port)).master_port, "SET", "a", 1)
            observer.first.start()
            settled(deployment)
            observer.note_state("start")
            observer.note_events("start", "-sdown")
        # A node that stops hands over first, which the manual lists apart from a death.
        return {
            (f"{subject} at a stop" if case.startswith("stop: master") and subject.endswith("down") else subject, case): value
            for (subject, case), value in observer.seen.items()
        }

    return scenario


def loss_of_replica(how: str) -> Callable[[Deployment], Observations]:
    def scenario(deployment: Deployment) -> Observations:
        master = settled(deployment)
        deployment.let_decide(master)
        observer = Observer(deployment, master, deployment.others(master)[0])
        with sampling(observer, f"a {how} and a start"):
            failed_at = time.monotonic()
            observer.first.end(how)
            observer.wait_for_down(2)
            observer.note_state(how)
            observer.note_down_times(how, failed_at)
            observer.note_events(how, "+sdown")
            observer.first.start()
            settled(deployment)
            observer.note_state("start")
            observer.note_events("start", "+reboot")
        return observer.seen

    return scenario


def ordered_failover(deployment: Deployment) -> Observations:
    observer = watching_the_master(deployment)
    reply = ask(observer.port, "SENTINEL", "FAILOVER", NAME)
    observer.note_reply("SENTINEL FAILOVER", "ordered", reply)
    if reply.kind != "-":
        wait("the master is replaced", lambda: observer.has_heard("+switch-master"))
        settled(deployment)
        observer.note_state("ordered")
        observer.note_events("ordered", "+failover-end")
    return observer.seen


def partition(role: str) -> Callable[[Deployment], Observations]:
    def scenario(deployment: Deployment) -> Observations:
        master = settled(deployment)
        host = master if role == "master" else deployment.others(master)[0]
        observer = Observer(deployment, host, master)
        suffix = " at a cut-off master" if host is master else ""
        failed_at = time.monotonic()
        with deployment.isolating(host):
            # Two Sentinels and two servers, and in slotcast the node's own replica port as well.
            wait("both peers are missed", lambda: (count_down(observer.port) or 0) >= 4 or not deployment.named_by(host))
            address = ask(observer.port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)
            observer.seen["SENTINEL GET-MASTER-ADDR-BY-NAME", "names a master"] = bool(address.value)
            observer.seen[f"address{suffix}", "cut off"] = observer.anonymous(address)
            observer.seen[f"flags{suffix}", "cut off"] = [flags for _, flags in flags_at(observer.port) if "master" in flags]
            for request in (("CKQUORUM", NAME), ("MASTER", NAME)):
                observer.seen[f"SENTINEL {request[0]}", "cut off"] = ask(observer.port, "SENTINEL", *request).kind
            observer.seen[f"+switch-master{suffix}", "cut off"] = observer.has_heard("+switch-master")
            missed = {text.split()[0] for channel, text in observer.events if channel == "+sdown"}
            observer.seen[f"+sdown{suffix}", "cut off"] = missed
            observer.note_down_times("cut off", failed_at)
            if host is not master:
                observer.note_fields("cut off", is_cut_off=True)
        wait("the master takes writes again", lambda: ask(settled(deployment).master_port, "SET", "a", 1).value == "OK")
        return observer.seen

    return scenario
