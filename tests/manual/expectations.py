"""The pages that are run, what their blocks must achieve, and the lines that are left out."""

from checks import Check, eventually, has_field, has_key, printed, prints
from pages import concepts, deploy, memory, move_from_redis, operate

# What a page assumes to be running before its first block.
SETUP = {"docs/memory.md": memory.SETUP, "docs/move-from-redis.md": move_from_redis.SETUP, "docs/operate.md": operate.SETUP}

# Of these pages only one section is run. Their other sections build packages or need root: see tests/packages.
ONLY_SECTION = {"docs/reference/install.md": "Without a cluster"}

# Every run prints these lines with their reasons.
NOT_RUN = {
    "docs/deploy.md": deploy.NOT_RUN,
    "README.md": {
        "scripts/test": "would run this test again",
        "cargo install --locked --path .": "would install into the user's home; $SLOTCAST_BINARY stands in",
    },
}


def slots_of(node_id: str) -> str:
    """Prints how many slots a node leads."""
    count = (
        '{ for (i = 9; i <= NF; i++) { n = split($i, ends, "-"); sum += ends[n] - ends[1] + 1 } } END { print sum + 0 }'
    )
    return f"redis-cli -p 7001 cluster nodes | grep ^{node_id} | awk '{count}'"


def leaders_in(network: str) -> str:
    """Succeeds if every node that leads slots has an address in `network`."""
    leaders = "redis-cli -h 127.0.1.1 -p 7000 cluster nodes | awk '/master/ && NF > 8 { print $2 }'"
    return prints(f"{leaders} | cut -d . -f 1-3 | sort -u", network)


README = [
    Check("kill 1", "the node is dead", "if redis-cli -p 7101 ping; then false; fi"),
    Check("restart 1", "the key is stored", has_key("-p 7003")),
    Check("scripts/cluster up", "the database for queues is named", printed("redis://127.0.0.1:7101/1")),
    Check("restart 1", "that address takes a queue's commands", "redis-cli -e -u redis://127.0.0.1:7101/1 lmove a b left right"),
    Check("cluster clean", "clean removes the data", "test ! -e data"),
]

OPERATE = [
    Check("slotcast cluster up", "the console is named", printed("console is at: *http://127.0.0.1:7301/")),
    Check("info replication", "health is good", printed("^good$")),
    Check("info replication", "two followers are listed", printed("^connected_slaves:2")),
    Check("--dir node4", "node 4 leads a quarter", prints(slots_of("$(redis-cli -p 7004 cluster myid)"), "4096")),
    Check("cluster forget", "the dry run lists the removal", printed("127.0.0.1:7004 leaves the cluster")),
    Check("cluster forget", "three nodes are left", has_field("-p 7001", "cluster_known_nodes:3")),
    Check("--cluster reshard", "B has gained slots", f"test $({slots_of('$B')}) -ge 5471"),
    Check("--cluster rebalance", "B has its third again", f"test $({slots_of('$B')}) -le 5462"),
    Check("migrateslots", "the migration succeeds", printed("^success$")),
    Check("migrateslots", "the key has moved to B", prints("redis-cli -p 7002 get hello", "world")),
    Check(
        "arrange shards",
        "there are four shards",
        prints(
            "curl -fsS 127.0.0.1:7301/metrics | awk '$1 == \"slotcast_shards\" { print $2 + 0 }'",
            "4",
        ),
    ),
    Check(
        "cluster failover",
        "A leads B's shards too",
        eventually(f"test $({slots_of('$A')}) -ge 8192 && test $({slots_of('$B')}) = 0"),
    ),
    Check("cluster failover", "the key has survived the page", has_key("-p 7001")),
    Check("--cluster create", "the cluster takes writes", prints("redis-cli -c -p 7003 set hello world", "OK")),
    Check(
        "--cluster create",
        "a node that comes back empty says how to rejoin, and that works",
        "until slotcast status 127.0.0.1:7001; do sleep 0.1; done\n"
        "PID=$(redis-cli -p 7003 info server | grep ^process_id: | tr -dc 0-9)\n"
        "redis-cli -p 7003 shutdown; wait $PID\n"
        "slotcast --port 7003 --cluster-enabled yes --dir empty > empty.log &\n"
        "until grep -s 'misses a node here.*CLUSTER MEET' empty.log; do sleep 0.1; done\n"
        "redis-cli -p 7003 cluster meet 127.0.0.1 7001\n"
        "until slotcast status 127.0.0.1:7003 > /dev/null; do sleep 0.1; done",
    ),
]

REGIONS = [
    Check("--cluster-region us", "six nodes are members", has_field("-h 127.0.2.3 -p 7000", "cluster_known_nodes:6")),
    Check("--cluster-region us", "eu leads", leaders_in("127.0.1")),
    Check("--cluster-region us", "us has replicas", "redis-cli -h 127.0.2.3 -p 7000 cluster slots | grep -F 127.0.2."),
    Check("cluster promote us", "us leads", leaders_in("127.0.2")),
    Check("promote eu force", "the reply says what may be lost", printed("may be missing")),
    Check("promote eu force", "eu leads", leaders_in("127.0.1")),
    Check("promote eu force", "the key has survived", has_key("-h 127.0.1.1 -p 7000")),
    Check("promote eu force", "eu takes writes", prints("redis-cli -c -h 127.0.1.1 -p 7000 set hello again", "OK")),
]

BACKUP = [
    Check("BACKUP=", "there is a user to save", "redis-cli -p 7001 acl setuser shop on '>secret' '~cart:*' +@all"),
    Check("slotcast backup 127.0.0.1", "there is a file per node", prints("ls $BACKUP/monday/*.rdb | wc -l", "3")),
    Check("slotcast backup 127.0.0.1", "the files are whole", "slotcast backup --check $BACKUP/monday"),
    Check("slotcast backup 127.0.0.1", "keys and the user are lost", "redis-cli -p 7101 flushall\nredis-cli -p 7001 acl deluser shop"),
    Check("slotcast backup 127.0.0.1", "three shards are restored", "slotcast restore $BACKUP/monday 127.0.0.1:7001"),
    Check("slotcast backup 127.0.0.1", "the key is restored", has_key("-p 7001")),
    Check("slotcast backup 127.0.0.1", "the user is restored", "redis-cli -p 7001 acl users | grep -x shop"),
    Check("--cluster backup", "there is a file per node", prints("ls $BACKUP/*.rdb | wc -l", "3")),
    Check("redis/appendonlydir", "the logged key is imported", has_key("-p 7001", "from-log", "3")),
    Check("tar czf", "the cluster takes a later write", prints("redis-cli -c -p 7001 set hello later", "OK")),
    Check("tar xzf", "the archived value is back", has_key("-p 7001")),
    Check("--load $BACKUP/redis/dump", "the file's key is imported", has_key("-p 7001", "from-file", "1")),
    Check("--cluster import", "the server's key is imported", has_key("-p 7001", "from-server", "2")),
    Check("--cluster import", "the source keeps it", has_key("-p 6379", "from-server", "2")),
    Check("mkdir $BACKUP/single", "the node starts with the file", has_key("-p 6379", "from-file", "1")),
    Check("single.rdb", "Redis reads the backup", "redis-check-rdb $BACKUP/single.rdb | grep -w '1 keys read'"),
]

CHECKS = {
    "README.md": README,
    "docs/concepts.md": concepts.CHECKS,
    "docs/deploy.md": deploy.CHECKS,
    "docs/reference/clients.md": [
        Check("--replica-port", "replica ports are listed", printed(":7013@.*slave")),
        Check("--replica-port", "the value is read", printed("^Ada$")),
    ],
    "docs/reference/configuration.md": [
        Check("--check-config", "the file is accepted", printed("the configuration is good")),
        Check(
            "--maxmemory 1gb",
            "the flag applies",
            prints("redis-cli -p 6379 config get maxmemory | tail -1", str(1 << 30)),
        ),
        Check("config set", "the limit changes", printed(f"^{2 << 30}$")),
    ],
    "docs/reference/install.md": [
        Check("slotcast &", "the single node takes the write", printed("^OK$")),
        Check("slotcast &", "it saves its keys in ./data", "wait $!\ntest -s data/dump.rdb"),
    ],
    "docs/reference/sentinel.md": [Check("get-master-addr-by-name", "the master takes the write", printed("^OK$"))],
    "docs/reference/upgrade.md": [Check("restart", "the version is shown", printed("^cluster_version:[0-9]"))],
    "docs/reference/backup.md": BACKUP,
    "docs/move-from-redis.md": move_from_redis.CHECKS,
    "docs/reference/regions.md": REGIONS,
    "docs/reference/operate.md": OPERATE,
    "docs/memory.md": memory.CHECKS,
    "docs/operate.md": operate.CHECKS,
}
