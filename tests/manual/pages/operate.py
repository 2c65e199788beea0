"""docs/operate.md, on the cluster of docs/deploy.md. Checks also cause its failures, and take the steps that it links to."""

from checks import Check, eventually, has_field, has_key, not_printed, printed, prints
from production import ADDRESSES, AWAIT_HEALTH, FORM_CLUSTER, TRUST, add_machine


def at(address: str, port: int = 7000) -> str:
    return f"--tls {TRUST} -h {address} -p {port}"


def id_of(address: str) -> str:
    return f"redis-cli {at(address)} cluster myid"


def holds_the_key(address: str) -> str:
    """A replica redirects its readers for as long as it lags."""
    return eventually(f"printf 'readonly\\nget hello\\n' | redis-cli {at(address)} 2>&1 | grep -x world")


PLAIN_CLIENT = f"redis-cli {at('10.0.0.1', 6379)}"
STATUS = "(slotcast status rediss://$NODE:7000 --cacert $CA || echo exit code $?)"

SETUP = f"{FORM_CLUSTER}\n{PLAIN_CLIENT} set hello world\nunset REDISCLI_AUTH\ncd"

CHECKS = [
    Check("cli() {", "the three machines form one cluster", has_field(at("$NODE"), "cluster_known_nodes:3")),
    Check("cli() {", "one password opens all nodes", "\n".join(has_key(at(address)) for address in ADDRESSES)),
    Check("cli() {", "nodes have ids", f"OLD2=$({id_of('10.0.0.2')}) OLD3=$({id_of('10.0.0.3')})"),
    Check("await_good() {", "the node gets ready", eventually("curl -fs http://$NODE:9121/ready")),
    Check("/metrics", "all nodes know the user", eventually("curl -fs -u monitor:monitor-password 10.0.0.3:9121/")),
    Check("--check-config", "the file is accepted", printed("the configuration is good")),
    Check("await_good 10.0.0.2", "node 2 is the same node", prints(id_of("10.0.0.2"), "$OLD2")),
    Check("await_good 10.0.0.2", "node 3 dies", f"{AWAIT_HEALTH}\nlog_in 10.0.0.3\nend_service KILL"),
    Check(
        "await_good 10.0.0.3",
        "three nodes have other ids than the lost one",
        prints(f"redis-cli {at('10.0.0.3')} cluster nodes | grep -vc $OLD3", "3"),
    ),
    Check("await_good 10.0.0.3", "no fourth node is left", has_field(at("10.0.0.3"), "cluster_known_nodes:3")),
    Check("await_good 10.0.0.3", "the new node has the key", holds_the_key("10.0.0.3")),
    Check("await_good 10.0.0.3", "machine 3 is lost", f"{AWAIT_HEALTH}\nlose_machines 10.0.0.3\nlog_in 10.0.0.1"),
    Check("*/slotcast.conf", "it is listed as silent", eventually(f"{STATUS} | grep '10.0.0.3:7000 *silent'")),
    Check("*/slotcast.conf", "health is degraded", eventually(f"{STATUS} | grep 'exit code 1'")),
    Check("*/slotcast.conf", "machine 4 starts", add_machine("10.0.0.4")),
    Check("*/slotcast.conf", "it is among its seeds", "grep 'seeds.*10.0.0.4:7000' /etc/slotcast/slotcast.conf"),
    Check("await_good 10.0.0.4", "a waiting replacement asks for no restart", not_printed("another cluster")),
    Check("await_good 10.0.0.4", "the new machine has the key", holds_the_key("10.0.0.4")),
    Check("sudo sed", "the seeds are updated", "grep 'seeds.*10.0.0.4:7000' /etc/slotcast/slotcast.conf"),
    Check("sudo sed", "machine 5 starts", add_machine("10.0.0.5")),
    Check("await_good 10.0.0.5", "there are four nodes", has_field(at("10.0.0.5"), "cluster_known_nodes:4")),
    Check("await_good 10.0.0.5", "the first node lists it", eventually(has_field(at("$NODE"), "cluster_known_nodes:4"))),
    Check("await_good 10.0.0.5", "the added node serves clients", has_key(at("10.0.0.5", 6379))),
    Check("cluster forget", "three nodes are left", has_field(at("$NODE"), "cluster_known_nodes:3")),
    Check("backup --check", "keys and a user are lost", f"{PLAIN_CLIENT} flushall\ncli acl deluser monitor"),
    Check("slotcast restore", "the key is restored", has_key(at("$NODE"))),
    Check("slotcast restore", "the user is restored", "cli acl users | grep -x monitor"),
    Check("cluster_version", "the version is shown", printed("^cluster_version:[0-9]")),
    Check("cluster_version", "three machines still run", "lose_machines 10.0.0.1 10.0.0.2 10.0.0.4"),
]
