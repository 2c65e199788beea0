"""docs/deploy.md: its certificates and configuration make a cluster of three nodes."""

from checks import Check, eventually, not_printed, printed, prints
from production import ADDRESSES, AWAIT_HEALTH, TRUST, block, deliver_files, start_node

CLI = f"redis-cli --tls {TRUST} -h 10.0.0.2"
JOURNAL = "$MACHINES/current/journal"
# By a text in the block: why none of its lines is run.
OMITTED_BLOCKS = {
    "cargo install": "would build; $SLOTCAST_BINARY stands in",
    "sudo tar": "is run by tests/packages",
    "scp ": "needs other machines; a copy stands in",
    "-o slotcast": "is run by tests/packages",
    "docker compose up": "belongs to a block that needs Docker",
    "docker compose exec": "is run by tests/packages",
    "helm install": "belongs to a block that needs Kubernetes",
}
NOT_RUN = {line: reason for text, reason in OMITTED_BLOCKS.items() for line in block(text).splitlines()}

CHECKS = [
    Check(
        "subjectAltName",
        "the certificates pass the strict checks that Python 3.13 asks of OpenSSL",
        "for node in $NODES; do openssl verify -x509_strict -purpose sslserver -verify_ip $node -CAfile ca.crt $node/node.crt; done",
    ),
    Check("subjectAltName", "the first machine gets its folder", deliver_files(ADDRESSES[0])),
    Check("--check-config", "the files are accepted", printed("the configuration is good")),
    Check("--check-config", "usable TLS files get no warning", not_printed("warning")),
    Check(
        "--check-config",
        "a missing key gets a warning with the reason, and exit code 0",
        "sudo slotcast --check-config /etc/slotcast/slotcast.conf --tls-key-file lost.key 2>&1"
        " | grep 'would not start.*tls-key-file .*lost.key: No such file'",
    ),
    Check("systemctl restart", "the same blocks start the other nodes", "\n".join(map(start_node, ADDRESSES[1:]))),
    Check("export REDISCLI_AUTH", "the cluster forms", AWAIT_HEALTH),
    Check("set hello", "the log names a peer", eventually(f"grep ') answers' {JOURNAL}")),
    Check("set hello", "peers are named by their TLS ports", f"grep ':7000) answers' {JOURNAL}"),
    Check("set hello", "there are numbered databases", prints(f"{CLI} select 1", "OK")),
    Check("set hello", "the password is needed", f"grep -q NOAUTH <(env -u REDISCLI_AUTH {CLI} get hello 2>&1)"),
    Check(
        "set hello",
        "a Sentinel names the port for plain clients",
        eventually(f"env -u REDISCLI_AUTH {CLI} -p 26379 sentinel get-master-addr-by-name mymaster | grep -x 6379"),
    ),
    Check("set hello", "the nodes end", "lose_machines $NODES"),
]
