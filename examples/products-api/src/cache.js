// The cache, reached by an ordinary ioredis. CACHE says where it is:
//   cluster:127.0.0.1:7001   any node of a cluster (the default)
//   near:127.0.0.1:7001      the same, and a near cache in this process
//   127.0.0.1:6379           one node
//   none                     no cache: every read goes to the database
import { Cluster, Redis } from "ioredis";
import { NearCache } from "slotcast-near-cache";

const TTL_MS = 300_000;

/** An ioredis client for the place `where` names. */
function connect(where) {
  const [port, host, kind] = where.split(":").reverse();
  const node = { host, port: Number(port) };
  const client = kind ? new Cluster([node]) : new Redis(node);
  let reported = "";
  client.on("error", (error) => {
    if (error.message !== reported) console.error(`cache at ${where}: ${error.message}`);
    reported = error.message;
  });
  return client;
}

/** What a near cache does, without one: every call goes to the server. */
function plain(client) {
  return {
    get: async (key) => JSON.parse(await client.get(key)),
    set: (key, value) => client.set(key, JSON.stringify(value), "PX", TTL_MS),
    delete: (key) => client.del(key),
    close() {},
  };
}

/** The three things the service does with its cache. A cache that fails is a slow day, not an outage: reads say null. */
export function openCache(where = process.env.CACHE ?? "cluster:127.0.0.1:7001") {
  const client = where === "none" ? null : connect(where);
  const values = client && (where.startsWith("near:") ? new NearCache(client, { ttlMs: TTL_MS, decodeLoaded: true }) : plain(client));
  return {
    /** The remembered value, or null. */
    async recall(key) {
      try {
        return (await values?.get(key)) ?? null;
      } catch {
        return null;
      }
    },

    /** Keeps a value for five minutes. */
    async remember(key, value) {
      await values?.set(key, value).catch(() => {});
    },

    /** Drops a value that is no longer true. Fails loudly: an old value would live on for its whole TTL. */
    async forget(key) {
      await values?.delete(key);
    },

    /** Waits until the cache answers. */
    async ready() {
      await client?.ping();
    },

    close() {
      values?.close();
      client?.disconnect();
    },
  };
}
