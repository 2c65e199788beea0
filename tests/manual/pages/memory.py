"""docs/memory.md. A single node gives the same replies as a cluster's port for plain clients."""

from checks import Check, eventually, prints

SETUP = f"slotcast --port 6379 > node.log &\n{eventually('redis-cli ping')}"

CHECKS = [
    Check("config set", "the policy is set", prints("redis-cli config get maxmemory-policy | tail -1", "allkeys-adaptive")),
    Check("config set", "the node stops", "redis-cli shutdown nosave"),
]
