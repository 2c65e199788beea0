#!/bin/bash
# usage: check-size.sh STATEFULSET DOMAIN NODES
# Fails if a pod beyond the first NODES still belongs to the cluster. It asks at the metrics port, which needs neither a password nor
# a certificate.
set -euo pipefail

name=$1 domain=$2 nodes=$3
# The search ends after so many pods in a row that are no members.
MAX_GAP=32
# Pods that are asked; more than one, since one that is cut off may not know the newest members.
MAX_ASKED=3

# ask HOST NUMBER: whether the pod of that number is a member, yes or no. Fails if HOST cannot tell.
ask() {
    # shellcheck disable=SC2016 # The inner shell expands them.
    timeout 3 bash -c 'exec 3<> "/dev/tcp/$0/9121" && printf "GET /member?name=%s HTTP/1.0\r\n\r\n" "$1" >&3 && cat <&3' \
        "$1" "$name-$2.$domain" 2> /dev/null | grep -x -e yes -e no
}

asked=()
for ((number = 0; number < nodes && ${#asked[@]} < MAX_ASKED; number++)); do
    if [ "$(ask "$name-$number.$domain" "$number")" = yes ]; then asked+=("$name-$number.$domain"); fi
done

# If no node can tell, every pod that exists counts. So a cluster that is down can be repaired, but not shrunk.
may_be_member() {
    local host answers=
    for host in "${asked[@]}"; do answers+=$(ask "$host" "$1" || true); done
    if [ -n "$answers" ]; then [[ $answers == *yes* ]]; else getent ahosts "$name-$1.$domain" > /dev/null; fi
}

members=()
for ((number = nodes, last = nodes; number < last + MAX_GAP; number++)); do
    if may_be_member "$number"; then
        members+=("$name-$number")
        last=$number
    fi
done

if ((${#members[@]})); then
    echo "Refused: nodes=$nodes would remove ${members[*]}, which may hold the majority of a shard." >&2
    echo "Have them leave first (CLUSTER FORGET; see 'Add and remove nodes' in docs/reference/kubernetes.md), or keep nodes=$((last + 1))." >&2
    echo "If this was a rollback, repeat it then, or roll back to the deployed revision: until either, Helm takes no upgrade." >&2
    exit 1
fi
echo "nodes=$nodes removes no member of the cluster."
