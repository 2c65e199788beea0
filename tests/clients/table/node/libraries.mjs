// The Node clients behind the driver's operations. Their packages are those of the other client tests.

import { createRequire } from "node:module";

const MASTER = "mymaster";
const load = (folder, name) => createRequire(new URL(`../../${folder}/`, import.meta.url))(name);

function operations(client, list) {
  return { set: (key, value) => client.set(key, value), get: (key) => client.get(key), delete: (key) => client.del([key]), list };
}

// recipe: ioredis listing
async function keysOfAllMasters(cluster, pattern) {
  const nodes = new Map(cluster.nodes().map((node) => [`${node.options.host}:${node.options.port}`, node]));
  const masters = [...new Set(cluster.slots.map((addresses) => addresses[0]))].map((address) => nodes.get(address));
  if (masters.length === 0 || masters.includes(undefined)) throw new Error("a master is disconnected");
  // Until the next refresh, one MOVED gives a whole range of `slots` to its target.
  const asked = new Set([...masters, ...cluster.nodes("master")]);
  return (await Promise.all([...asked].map((node) => node.keys(pattern)))).flat();
}
// end of recipe

function ioredis(name, { port, isManual, nodes, password }) {
  const { Cluster, Redis } = load("ioredis", name);
  const tls = password && {};
  // recipe: ioredis
  const timeouts = { connectTimeout: 1000, socketTimeout: 1500 };
  const forRedis = { ...timeouts, retryStrategy: () => 100, sentinelCommandTimeout: 500 };
  const forCluster = { redisOptions: timeouts, slotsRefreshInterval: 1000 };
  // end of recipe
  if (port === "cluster") {
    const options = isManual ? forCluster : {};
    const cluster = new Cluster(nodes, { ...options, redisOptions: { ...options.redisOptions, password, tls } });
    cluster.on("error", () => {});
    return operations(cluster, (pattern) => keysOfAllMasters(cluster, pattern));
  }
  const sentinels = { name: MASTER, sentinels: nodes, sentinelTLS: tls, enableTLSForSentinelMode: Boolean(tls) };
  const client = new Redis({ ...(port === "sentinel" ? sentinels : nodes[0]), ...(isManual && forRedis), password, tls });
  client.on("error", () => {});
  return operations(client, (pattern) => client.keys(pattern));
}

async function nodeRedis({ port, isManual, nodes, password }) {
  const { createClient, createCluster, createSentinel } = load("caches", "redis");
  // recipe: node-redis
  const reconnectStrategy = (retries) => Math.min(100 * 2 ** retries, 2000);
  const forNodes = { pingInterval: 500, socket: { connectTimeout: 1000, socketTimeout: 1500, reconnectStrategy } };
  const forCluster = { defaults: forNodes, topologyRefreshOnReconnectionAttemptStrategy: 200, commandOptions: { timeout: 1000 } };
  // end of recipe
  const socket = { ...(isManual && forNodes.socket), tls: Boolean(password) };
  const options = { ...(isManual && forNodes), socket, password };
  let client;
  if (port === "cluster") {
    client = createCluster({ rootNodes: nodes.map((node) => ({ socket: node })), ...(isManual && forCluster), defaults: options });
  } else if (port === "sentinel") {
    const connections = { nodeClientOptions: options, sentinelClientOptions: { ...options, password: undefined } };
    client = createSentinel({ name: MASTER, sentinelRootNodes: nodes, ...connections });
  } else {
    client = createClient({ ...options, socket: { ...socket, ...nodes[0] } });
  }
  client.on("error", () => {});
  await client.connect();
  return operations(client, (pattern) => client.keys(pattern));
}

async function glide({ port, isManual, nodes, password }) {
  const { GlideClient, GlideClusterClient, Logger } = load("caches", "@valkey/valkey-glide");
  Logger.setLoggerConfig("off");
  // recipe: valkey-glide
  const options = { requestTimeout: 1000, periodicChecks: { duration_in_sec: 1 } };
  // end of recipe
  const login = password && { useTLS: true, credentials: { password } };
  const kind = port === "cluster" ? GlideClusterClient : GlideClient;
  const client = await kind.createClient({ addresses: nodes, ...login, ...(isManual && options) });
  if (port !== "cluster") return operations(client, (pattern) => client.customCommand(["KEYS", pattern]));
  return operations(client, async (pattern) => {
    // recipe: valkey-glide listing
    const ranges = await client.customCommand(["CLUSTER", "SLOTS"], { route: "randomNode" });
    const routes = ranges.map(([, , [host, port]]) => ({ type: "routeByAddress", host, port }));
    const keys = await Promise.all(routes.map((route) => client.customCommand(["KEYS", pattern], { route })));
    // end of recipe
    return keys.flat();
  });
}

export const libraries = {
  ioredis5: (cell) => ioredis("ioredis5", cell),
  ioredis6: (cell) => ioredis("ioredis6", cell),
  "node-redis": nodeRedis,
  "valkey-glide": glide,
};
