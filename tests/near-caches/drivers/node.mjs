// Runs the calls of the table of behaviour on the Node near cache. ../README.md defines the JSON lines that it reads and writes.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { NearCache } from "../../../clients/node/src/cache.js";

const { Redis } = createRequire(new URL("../../../clients/node/", import.meta.url))("ioredis");

const RECONNECT_MS = 200;
/** A lease that outlasts every held loader. */
const LEASE_MS = 60_000;
const OPTIONS = {
  ttl: "ttlMs",
  absent_ttl: "absentTtlMs",
  stale_for: "staleForMs",
  max_staleness: "maxStalenessMs",
  timeout: "hardTimeoutMs",
  soft_timeout: "softTimeoutMs",
  load_soft_timeout: "loadSoftTimeoutMs",
  load_hard_timeout: "loadHardTimeoutMs",
  lease: "leaseMs",
  refresh_at: "refreshAt",
  max_entries: "maxEntries",
  prefixes: "prefixes",
};

function optionsOf(given) {
  const translate = ([name, value]) => [OPTIONS[name], OPTIONS[name].endsWith("Ms") ? 1000 * value : value];
  return Object.fromEntries(Object.entries(given).map(translate));
}

/** By name: how often a loader was called and held, and what releases it. */
const loaders = new Map();

function loaderOf({ loader: name }) {
  if (!loaders.has(name)) {
    const loader = { loads: 0, held: 0 };
    loader.released = new Promise((resolve) => (loader.release = resolve));
    loaders.set(name, loader);
  }
  return loaders.get(name);
}

async function load(call) {
  const loader = loaderOf(call);
  loader.loads++;
  if (call.held) {
    loader.held++;
    await loader.released;
  }
  if (call.value === undefined) throw new Error("the source is down");
  return call.value;
}

/** A cache under test, as its calls by name. */
function open({ port, options: { database = 0, ...options } }) {
  const client = new Redis(port, "127.0.0.1", { db: database, retryStrategy: () => RECONNECT_MS });
  client.on("error", () => {}); // each command fails for itself
  const cache = new NearCache(client, { leaseMs: LEASE_MS, decodeLoaded: true, ...optionsOf(options) });
  const counts = { dropped: 0, errors: 0 };
  cache.on("ended", (_, how) => how === "dropped" && counts.dropped++);
  cache.on("error", () => counts.errors++);

  return {
    get: ({ key, policy }) => cache.read(key, undefined, optionsOf(policy)),
    get_many: ({ keys }) => cache.getMany(keys),
    load: (call) => cache.read(call.key, () => load(call), optionsOf(call.policy)),
    set: ({ key, value, policy }) => cache.set(key, value, optionsOf(policy)),
    delete: ({ key }) => cache.delete(key),
    scoped: ({ key }) => cache.scope(key).key("member"),
    clear: ({ key }) => cache.scope(key).clear(),
    client: ({ command: [name, ...words] }) => client[name.toLowerCase()](...words),
    close: () => cache.close(),
    release: (call) => loaderOf(call).release(),
    loads: (call) => loaderOf(call).loads,
    held: (call) => loaderOf(call).held,
    waiting: () => cache.stats().waiting,
    dropped: () => counts.dropped,
    errors: () => counts.errors,
    end: () => {
      cache.close();
      client.disconnect();
    },
  };
}

const subjects = new Map();

async function run(name, call) {
  if (call.op === "open") {
    subjects.set(name, open(call));
    return {};
  }
  try {
    const result = await subjects.get(name)[call.op](call);
    const { value = null, source } = ["get", "load"].includes(call.op) ? result : { value: result };
    return { value, source };
  } catch (error) {
    // A programming error must not pass for an outage.
    if (error instanceof TypeError || error instanceof ReferenceError) throw error;
    return { error: error.message };
  }
}

const lines = createInterface({ input: process.stdin });
lines.on("close", () => process.exit());
lines.on("line", async (line) => {
  const { id, cache, calls } = JSON.parse(line);
  const results = await Promise.all(calls.map((call) => run(cache, call)));
  console.log(JSON.stringify({ id, results }));
});
