// One near cache for Node in a process of its own, used as an application would use it. It reads all keys in turn and runs a
// write-behind worker. node_cache.rs starts it and describes the lines that the two exchange.
import { isUtf8 } from "node:buffer";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

/** So many readers share the keys, and wait for each read. */
const READERS = 8;
/** Each reads so many keys between two pauses: together, each of 600 twice a second. */
const AT_A_TICK = 15;
const TICK_MS = 100;

const SOURCE_DOWN = "the source is down";

const [library, bound, queuesName, routes, names] = process.argv.slice(1);
const fromLibrary = createRequire(resolve(library, "package.json"));
/** @type {typeof import("../../../../clients/node/index.js")} */
const { NearCache } = await import(pathToFileURL(fromLibrary.resolve("slotcast-near-cache")).href);
const { Cluster } = fromLibrary("ioredis");

/** @param {string} text */
function address(text) {
  const [host, port] = text.split(":");
  return { host, port: Number(port) };
}

/** A key as a program may hold it: a Buffer, or a string, with an unpaired surrogate if that gives the same bytes. @param {string} hex */
function keyOf(hex) {
  const bytes = Buffer.from(hex, "hex");
  return /** @type {string} */ (isUtf8(bytes) ? bytes.toString().replace("\ufffd", "\ud800") : bytes);
}

/** @param {unknown[]} words */
const say = (...words) => void process.stdout.write(`${words.join(" ")}\n`);

const natMap = Object.fromEntries(routes.split(",").map((route) => route.split("=")).map(([node, relay]) => [node, address(relay)]));
const client = new Cluster(Object.values(natMap), { natMap }).on("error", () => {}); // each command fails for itself
const cache = new NearCache(client, { maxStalenessMs: Number(bound), codec: { encode: String, decode: String } });
cache.on("error", (error) => String(error).includes(SOURCE_DOWN) || console.error(String(error)));
const queues = cache.writeBehind(queuesName);
const keys = names.split(",").map(keyOf);

/** Reads one reader's keys in turn, for ever. @param {number} reader @param {bigint} offset From this clock to the campaign's. */
async function readInTurn(reader, offset) {
  for (let key = reader; ; ) {
    const pause = sleep(TICK_MS);
    const answered = [];
    for (let count = 0; count < AT_A_TICK; count++, key = (key + READERS) % keys.length) {
      const began = process.hrtime.bigint() + offset;
      const read = await cache.read(keys[key]).catch(() => undefined); // an error is not a stale value
      if (read) answered.push(`${key},${began},${read.source},${read.value ?? ""}`);
    }
    if (answered.length) say("read", ...answered);
    await pause;
  }
}

/** Those who wait for the source's answer to a batch, oldest first. @type {((isStored: boolean) => void)[]} */
const storing = [];

/** @param {Map<string, unknown>} batch */
async function store(batch) {
  say("store", ...[...batch].map(([key, value]) => `${Buffer.from(key).toString("hex")},${value}`));
  if (!(await new Promise((answer) => storing.push(answer)))) throw new Error(SOURCE_DOWN);
}

void queues.run(store); // if it fails, the process ends, and the campaign reports that
say("ready");
for await (const line of createInterface({ input: process.stdin })) {
  const [what, first, second] = line.split(" ");
  if (what === "time") {
    const offset = BigInt(first) - process.hrtime.bigint();
    for (let reader = 0; reader < READERS; reader++) void readInTurn(reader, offset);
  }
  if (what === "stored") storing.shift()?.(first === "true");
  if (what === "put") queues.set(keyOf(first), second).then(() => say("put", "acknowledged"), () => say("put", "unknown"));
}
process.exit();
