"""docs/move-from-redis.md, from a Redis with a password and two databases into the cluster of docs/deploy.md."""

from checks import Check, eventually, printed, prints
from production import ADDRESSES, FORM_CLUSTER

SETUP = f"""{FORM_CLUSTER}
unset REDISCLI_AUTH
cd
redis-server --bind 10.0.0.9 --port 6379 --requirepass redis-password --save '' --repl-diskless-sync-delay 0 > /dev/null &
"""

CHECKS = [
    Check("old() {", "Redis takes keys", eventually("old set visits 1") + "\nold -n 1 set session Ada"),
    Check("old() {", "the target can be emptied", "new set hello world\nnew flushall"),
    Check("--check", "the check copies nothing", prints("new dbsize", "0")),
    Check("old incr", "a later write arrives", eventually(prints("new get visits", "2"))),
    Check("--verify", "the sides are equal", printed("^no difference")),
    Check("--verify", "the strict check passes during the import", "follow --check --strict"),
    Check("to-write 99", "slotcast goes on counting", prints("new get visits", "3")),
    Check("to-write 99", "database 1 keeps its number", prints("new -n 1 get session", "Ada")),
    Check("to-write 99", "the setting to put back is named", printed("CONFIG SET min-replicas-to-write 0")),
    Check("to-write 99", "Redis keeps its keys", prints("old get visits", "2")),
    Check("& BACK=", "Redis gets slotcast's write before the switch", eventually(prints("old get visits", "3"))),
    Check("back --finish", "Redis keeps the mark", prints("old exists slotcast:follow:mark", "1")),
    Check("back --finish", "Redis has no other key", prints("old dbsize", "2")),
    Check("back --finish", "Redis keeps database 1", prints("old -n 1 get session", "Ada")),
    Check("back --finish", "slotcast can take writes again", "new acl setuser default +@all\nnew flushall"),
    Check("back --finish", "Redis leaves a file", "old shutdown save"),
    Check("--load", "the file's databases are imported", prints("new -n 1 get session", "Ada")),
    Check("--load", "the nodes end", f"lose_machines {' '.join(ADDRESSES)}"),
]
