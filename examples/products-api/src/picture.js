// usage: node src/picture.js [FILE]     (CACHE: any node of a cluster, default 127.0.0.1:7001; FILE: default picture.svg)
// More and more visitors, without a cache, with one, and with a near cache in the service's process: draws the throughput,
// the response time, and how often the database was asked. Takes about a minute; with BRIEF=1 a few seconds, which
// only shows that it works.
import { writeFileSync } from "node:fs";
import { draw } from "./chart.js";
import { beginCold, popular, visit, withDatabase, withService } from "./visitors.js";

const NODE = process.env.CACHE ?? "127.0.0.1:7001";
const FILE = process.argv[2] ?? "picture.svg";
const IS_BRIEF = Boolean(process.env.BRIEF);
const VISITORS = IS_BRIEF ? [1, 4] : [1, 2, 4, 8, 16, 32, 64];
const PRODUCTS = IS_BRIEF ? 20 : 1_000;
/** Database queries are counted in the same number of requests for each way: in the same time, a faster one would seem to need fewer. */
const COUNTED = IS_BRIEF ? 100 : 5_000;
const STEP_MS = IS_BRIEF ? 100 : 2_000;
const WAYS = [
  { name: "no cache", cache: "none" },
  { name: "cache-aside", cache: `cluster:${NODE}` },
  { name: "near cache", cache: `near:${NODE}` },
];

/** Begins with an empty cache. Gives a point for each number of visitors, and the database's queries in 1,000 requests. */
async function measure({ name, cache }, file, progress) {
  if (cache !== "none") await beginCold(cache, PRODUCTS);
  return await withService(file, cache, async (address) => {
    const nextId = popular(PRODUCTS);
    const points = [];
    const { requests, queries } = await visit(address, 8, nextId, (sent) => sent < COUNTED);
    console.log(`${name}: ${queries} database queries in the first ${requests} requests`);
    let id = 0;
    if (cache !== "none") await visit(address, 8, () => ++id, (sent) => sent < PRODUCTS); // the curves are those of a warm cache
    for (const visitors of VISITORS) {
      const end = performance.now() + STEP_MS;
      const seen = await visit(address, visitors, nextId, (sent) => sent < visitors || performance.now() < end);
      points.push({ visitors, throughput: seen.throughput, ms: seen.below(0.5) });
      progress(`${name}, ${visitors} at once: ${Math.round(seen.throughput)} requests/s, half of them within ${seen.below(0.5).toFixed(2)} ms`);
    }
    return { name, points, queries: (1_000 * queries) / requests };
  });
}

async function paint(file) {
  const steps = WAYS.length * VISITORS.length;
  let done = 0;
  const progress = (text) => console.log(`${String(++done).padStart(2)}/${steps}  ${text}`);
  const lines = [];
  for (const way of WAYS) lines.push(await measure(way, file, progress));
  writeFileSync(FILE, draw(lines, COUNTED));
  console.log(`\n${FILE} is drawn.`);
}

await withDatabase(paint).then(() => process.exit(0), (error) => {
  console.error(error.message);
  process.exit(1);
});
