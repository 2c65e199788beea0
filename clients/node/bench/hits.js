// The process's CPU time for each hit, with all that the cache does in the background, beside a plain LRU cache. For scripts/bench.
//
// `node hits.js --server 127.0.0.1:7001 --keys 10000 --seconds 3`. `--package DIR` measures another checkout's clients/node.
import { setImmediate } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { Cluster } from "ioredis";
import { LRUCache } from "lru-cache";

const READS = 200_000;
/** Reads between two turns of the event loop. */
const BURST = 1_000;
const WARM_UP_MS = 500;
const FILL_MS = 60_000;
const GOLDEN_RATIO = (1 + Math.sqrt(5)) / 2;

const { values: flags } = parseArgs({
  options: {
    server: { type: "string", default: "127.0.0.1:7001" },
    keys: { type: "string", default: "10000" },
    seconds: { type: "string", default: "3" },
    package: { type: "string" },
  },
});
/** @type {typeof import("../src/cache.js")} */
const { NearCache } = await import(flags.package ? pathToFileURL(`${flags.package}/src/cache.js`).href : "../src/cache.js");
const keys = Array.from({ length: Number(flags.keys) }, (_, n) => `product:${n}`);
// The first ten keys are read as often as the next ninety, and so on; in the same order in every run.
const trace = Array.from({ length: READS }, (_, n) => keys[Math.floor(keys.length ** ((n * GOLDEN_RATIO) % 1)) - 1]);

/** @param {{ get(key: string): unknown }} cache @param {number} ms */
async function nanosecondsPerRead(cache, ms) {
  const [before, end] = [process.cpuUsage(), performance.now() + ms];
  let reads = 0;
  while (performance.now() < end) {
    for (let n = 0; n < BURST; n++) await cache.get(trace[reads++ % READS]);
    await setImmediate();
  }
  const { user, system } = process.cpuUsage(before);
  return (1_000 * (user + system)) / reads;
}

const client = new Cluster([flags.server]);
const [near, plain] = [new NearCache(client, { maxEntries: keys.length }), new LRUCache({ max: keys.length })];
for (const key of keys) plain.set(key, `the value of ${key}`);
await near.setMany(keys.map((key) => [key, plain.get(key)]));
for (let misses = -1; misses !== near.stats().cluster; await near.getMany(keys)) {
  if (performance.now() > FILL_MS) throw new Error("the cache does not hold all keys");
  misses = near.stats().cluster;
}
await nanosecondsPerRead(near, WARM_UP_MS);
const nearNs = await nanosecondsPerRead(near, 1_000 * Number(flags.seconds));
near.close();
client.disconnect();
console.log(JSON.stringify({ near_ns: nearNs, plain_ns: await nanosecondsPerRead(plain, WARM_UP_MS) }));
