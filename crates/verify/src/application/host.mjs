// Near caches for Node that do what they are told, each over an ioredis client of its own. node.rs starts this process and describes
// the lines that the two exchange.
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const [library, loadingMs] = process.argv.slice(1);
const fromLibrary = createRequire(resolve(library, "package.json"));
/** @type {typeof import("../../../../clients/node/index.js")} */
const { NearCache } = await import(pathToFileURL(fromLibrary.resolve("slotcast-near-cache")).href);
const { Cluster, Redis } = fromLibrary("ioredis");

/** @typedef {{ source: string, value?: unknown }} Reply */

/** @type {Map<string, { cache: InstanceType<typeof NearCache>, queues: { set(key: string, value: string): Promise<unknown> } }>} */
const caches = new Map();

/** @param {string} kind @param {string} subject @param {unknown} text */
const say = (kind, subject, text) => void process.stdout.write(`${kind} ${subject} ${String(text ?? "").replaceAll("\n", " ")}\n`);

/** @param {string} text */
function address(text) {
  const [host, port] = text.split(":");
  return { host, port: Number(port) };
}

/** @param {string} port @param {string} seeds @param {string} routes @param {string} user @param {number} db */
function connect(port, seeds, routes, user, db) {
  const pairs = routes.split(",").filter(Boolean).map((route) => route.split("="));
  const natMap = Object.fromEntries(pairs.map(([node, relay]) => [node, address(relay)]));
  const nodes = seeds.split(",").map((seed) => natMap[seed] ?? address(seed));
  // The ready check is an INFO, which a restricted user may not send.
  const login = user ? { username: user, password: user, enableReadyCheck: false } : {};
  if (port === "Cluster") return new Cluster(nodes, { natMap, redisOptions: login });
  return new Redis(port === "Sentinel" ? { ...login, db, sentinels: nodes, name: "mymaster" } : { ...login, db, ...nodes[0] });
}

/** @param {string} number @param {string[]} settings @returns {Promise<Reply>} */
async function open(number, [port, seeds, routes, user, database, bound, queuesName, hasWorker]) {
  const client = connect(port, seeds, routes, user, Number(database)).on("error", () => {}); // each command fails for itself
  const cache = new NearCache(client, { maxStalenessMs: Number(bound), codec: { encode: String, decode: String } });
  cache.on("error", (error) => say("failure", "-", error));
  const queues = cache.writeBehind(queuesName);
  // If the worker fails, the process ends, and that is reported.
  if (hasWorker === "true") void queues.run(async (batch) => batch.forEach((value, key) => say("stored", String(key), value)));
  caches.set(number, { cache, queues });
  return { source: "now" };
}

/** @param {InstanceType<typeof NearCache>} cache @param {string} key @param {string} value @returns {Promise<Reply>} */
async function load(cache, key, value) {
  let hasRun = false;
  const read = await cache.read(key, () => {
    hasRun = true;
    return sleep(Number(loadingMs), value);
  });
  return hasRun ? { ...read, source: "loaded" } : read;
}

/** @param {string} name @param {string[]} words @returns {Promise<Reply>} */
async function call(name, [number, key, value]) {
  const opened = caches.get(number);
  if (!opened) throw new Error(`there is no cache ${number}`);
  const { cache, queues } = opened;
  if (name === "read") return cache.read(key);
  if (name === "load") return load(cache, key, value);
  if (name === "put") return { source: await cache.set(key, value) };
  if (name === "remove") return { source: await cache.delete(key) };
  if (name === "behind") return queues.set(key, value).then(() => ({ source: "now" }));
  throw new Error(`there is no call ${name}`);
}

for await (const line of createInterface({ input: process.stdin })) {
  const [id, name, ...words] = line.split(" ");
  const reply = name === "open" ? open(id, words) : call(name, words);
  reply.then(({ source, value }) => say(source, id, value), (error) => say("failed", id, error));
}
process.exit();
