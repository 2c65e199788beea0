// A Node process that reads one of its keys at a time through a near cache. workers.py describes what it prints.
//
// node node_worker.mjs ADDRESS,... PREFIX READS_PER_SECOND KEYS PACKAGE [--control]
// PACKAGE is a checkout's clients/node. With --control the process reads a Map instead.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const FILLED_WITHIN_MS = 50_000;
const FILL_PAUSE_MS = 20;

const [addresses, prefix, rate, count, folder, control] = process.argv.slice(2);
const { Cluster } = createRequire(`${folder}/package.json`)("ioredis");
const { NearCache } = await import(pathToFileURL(`${folder}/src/cache.js`).href);
const keys = Array.from({ length: Number(count) }, (_, number) => `${prefix}k${number}`);
const counts = { reads: 0, hits: 0, generation: 0 };

/** @typedef {{ read(key: string): Promise<{ value: number, source: string }>, stats(): { changes?: number, flushes?: number } }} Cache */

/** @returns {Cache} */
function localCache() {
  const values = new Map(keys.map((key) => [key, 0]));
  return { read: async (key) => ({ value: values.get(key) ?? 0, source: "near" }), stats: () => ({}) };
}

/** @returns {Promise<Cache>} */
async function filledNearCache() {
  const client = new Cluster(addresses.split(","));
  // A lost node shows in the counts.
  client.on("error", () => {});
  const cache = new NearCache(client, { prefixes: [prefix] });
  for (let misses = -1; misses !== cache.stats().cluster; await cache.getMany(keys)) {
    if (performance.now() > FILLED_WITHIN_MS) throw new Error("the near cache does not keep the keys");
    misses = cache.stats().cluster;
    await setTimeout(FILL_PAUSE_MS);
  }
  return cache;
}

const cache = control ? localCache() : await filledNearCache();
let started = 0;

async function read() {
  const found = await cache.read(keys[started++ % keys.length]).catch(() => ({ value: 0, source: "error" }));
  counts.reads++;
  if (found.source === "near") counts.hits++;
  counts.generation = Math.max(counts.generation, found.value);
}

if (Number(rate) > 0) setInterval(read, 1000 / Number(rate));
console.log("ready");
createInterface({ input: process.stdin })
  .on("line", () => {
    const { changes, flushes } = cache.stats();
    console.log(JSON.stringify({ ...counts, changes, flushes }));
  })
  .on("close", () => process.exit());
