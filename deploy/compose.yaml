# Three nodes on one machine, which outlast the loss of a container but not of the machine. See docs/deploy.md.
#
# The host reaches the standalone ports at 7101 to 7103, and the consoles at 9121 to 9123. Containers on this project's network
# reach node1, node2 and node3: plain clients at port 6379, cluster clients at 7000.
#
# A full node evicts any key. For job queues, locks or sessions, put SLOTCAST_MAXMEMORY_POLICY=noeviction into .env.
name: slotcast

x-node: &node
  image: slotcast:0.8.0
  pull_policy: never
  restart: unless-stopped
  init: true
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: ${SLOTCAST_MEMORY:-1g}
  stop_grace_period: 1m
  ulimits:
    nofile: 65536
  environment:
    SLOTCAST_PASSWORD: ${SLOTCAST_PASSWORD:?set it to the password of the cluster}

services:
  node1:
    <<: *node
    build: # for all three
      context: ..
      dockerfile: deploy/Dockerfile
      args:
        PGO: ${SLOTCAST_PGO:-yes}
    command: >-
      --cluster-announce-ip node1 --cluster-enabled yes --cluster-seeds node1:7000 node2:7000 node3:7000
      --cluster-shards ${SLOTCAST_SHARDS:-0} --port 7000 --standalone-port 6379
      --maxmemory ${SLOTCAST_MAXMEMORY:-70%} --maxmemory-policy ${SLOTCAST_MAXMEMORY_POLICY:-allkeys-adaptive}
    ports: ["127.0.0.1:7101:6379", "127.0.0.1:9121:9121"]
    volumes: ["node1:/data"]

  node2:
    <<: *node
    command: >-
      --cluster-announce-ip node2 --cluster-enabled yes --cluster-seeds node1:7000 node2:7000 node3:7000
      --cluster-shards ${SLOTCAST_SHARDS:-0} --port 7000 --standalone-port 6379
      --maxmemory ${SLOTCAST_MAXMEMORY:-70%} --maxmemory-policy ${SLOTCAST_MAXMEMORY_POLICY:-allkeys-adaptive}
    ports: ["127.0.0.1:7102:6379", "127.0.0.1:9122:9121"]
    volumes: ["node2:/data"]

  node3:
    <<: *node
    command: >-
      --cluster-announce-ip node3 --cluster-enabled yes --cluster-seeds node1:7000 node2:7000 node3:7000
      --cluster-shards ${SLOTCAST_SHARDS:-0} --port 7000 --standalone-port 6379
      --maxmemory ${SLOTCAST_MAXMEMORY:-70%} --maxmemory-policy ${SLOTCAST_MAXMEMORY_POLICY:-allkeys-adaptive}
    ports: ["127.0.0.1:7103:6379", "127.0.0.1:9123:9121"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
