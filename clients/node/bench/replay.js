// Plays a trace through near caches and counts the loads from the source, for scripts/bench.
//
// `node replay.js --server 127.0.0.1:7001 --caches 3 --entries 1000 --value 4000`. Each line of the input has keys that are read
// at once; the caches take the lines in turn. `--cluster 0` is for a single node.
import { text } from "node:stream/consumers";
import { setImmediate } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Cluster, Redis } from "ioredis";
import { NearCache } from "../src/cache.js";

const { values: flags } = parseArgs({
  options: {
    server: { type: "string", default: "127.0.0.1:7001" },
    cluster: { type: "string", default: "1" },
    caches: { type: "string", default: "1" },
    entries: { type: "string", default: "10000" },
    value: { type: "string", default: "4000" },
  },
});
// Only eviction is to cause a load: no TTL, and no timeout on a busy machine.
const options = { maxEntries: Number(flags.entries), ttlMs: 86_400_000, softTimeoutMs: 5_000, codec: { encode: String, decode: String } };
const connect = () => (Number(flags.cluster) ? new Cluster([flags.server]) : new Redis(flags.server));
const clients = Array.from({ length: Number(flags.caches) }, connect);
const caches = clients.map((client) => new NearCache(client, options));
const value = "v".repeat(Number(flags.value));
let loads = 0;

async function load() {
  loads++;
  return value;
}

for (const [n, line] of (await text(process.stdin)).trim().split("\n").entries()) {
  await Promise.all(line.split(" ").map((key) => caches[n % caches.length].getOrLoad(key, load)));
  await setImmediate();
}
console.log(JSON.stringify({ loads, hits: caches.reduce((sum, cache) => sum + cache.stats().near, 0) }));
for (const cache of caches) cache.close();
for (const client of clients) client.disconnect();
