// Writes a second of this package beside other checkouts of it, which take turns.
//
// `node writes.js --server 127.0.0.1:7001 DIR...`, where each DIR is a clients/node with its dependencies.
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { Cluster } from "ioredis";

const ROUNDS = 3;
const KEYS = 10_000;
const VALUE = "x".repeat(100);
const WARM_UP_MS = 500;

const { values: flags, positionals } = parseArgs({
  options: { server: { type: "string", default: "127.0.0.1:7001" }, seconds: { type: "string", default: "3" } },
  allowPositionals: true,
});

/** @param {import("../index.js").NearCache} cache @param {number} writers @param {number} ms */
async function writesPerSecond(cache, writers, ms) {
  const end = performance.now() + ms;
  let writes = 0;
  await Promise.all(Array.from({ length: writers }, async () => {
    while (performance.now() < end) await cache.set(`written:${writes++ % KEYS}`, VALUE);
  }));
  return Math.round((1_000 * writes) / ms);
}

const modules = ["../src/cache.js", ...positionals.map((folder) => pathToFileURL(`${folder}/src/cache.js`).href)];
for (const writers of [1, 100]) {
  const rates = modules.map(() => /** @type {number[]} */ ([]));
  for (let round = 0; round < ROUNDS; round++) {
    for (const [n, module] of modules.entries()) {
      const { NearCache } = await import(module);
      const client = new Cluster([flags.server]);
      const cache = new NearCache(client);
      await writesPerSecond(cache, writers, WARM_UP_MS);
      rates[n].push(await writesPerSecond(cache, writers, 1_000 * Number(flags.seconds)));
      await cache.close();
      client.disconnect();
    }
  }
  for (const [n, module] of modules.entries()) console.log(JSON.stringify({ writers, module, per_second: rates[n].sort((a, b) => a - b) }));
}
