// Writes behind with clients of all kinds, and what the application learns of failures, against one real node.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Redis } from "ioredis";
import { NearCache } from "../src/cache.js";
import { eventually, startNode } from "./cluster.js";
import { bothDuring } from "./setup.js";

let node;
let plain;

function start(t, options) {
  const client = new Redis(node.port, "127.0.0.1", options);
  return bothDuring(t, { client, cache: new NearCache(client) }).cache;
}

/** Runs a worker; gives the pairs that it has stored. */
function work(behind) {
  const stored = [];
  behind.run(async (portion) => stored.push(...portion));
  return stored;
}

const queueOf = (behind, key) => behind.key(key).slice(0, -`:${key}`.length);

before(async () => {
  node = await startNode();
  plain = new Redis(node.port, "127.0.0.1", { maxRetriesPerRequest: null }).on("error", () => {});
  await plain.ping();
});
after(async () => {
  plain.disconnect();
  await node.stop();
});

test("a client with stringNumbers is told of a full queue, and keeps off another worker's", async (t) => {
  const cache = start(t, { stringNumbers: true });
  const [full, held] = [cache.writeBehind("full"), cache.writeBehind("held")];
  await plain.hset(queueOf(full, "42"), Object.fromEntries(Array.from({ length: 10_000 }, (_, n) => [`waits${n}`, "1"])));
  await assert.rejects(full.set("42", 7), { code: "FULL" });
  // A worker comes to the queue of "b" (4) before that of "a" (7).
  await plain.set(`${queueOf(held, "b")}worker`, "another");
  await Promise.all([held.set("b", 1), held.set("a", 2)]);
  const stored = work(held);
  await eventually(() => stored.length, "the source has something");
  assert.deepEqual(stored, [["a", 2]]);
});

test("a queue that takes its share of the memory is full", async (t) => {
  const behind = start(t).writeBehind("large");
  await plain.config("SET", "maxmemory", "8mb", "maxmemory-policy", "allkeys-lru");
  await behind.set("{one}1", "x".repeat(300_000));
  await assert.rejects(behind.set("{one}2", "x"), { code: "FULL" });
  await plain.config("SET", "maxmemory", "0");
});

test("what a store throws is an error of the cache, and the value is stored later", async (t) => {
  const cache = start(t);
  const [errors, stored, down] = [[], [], new Error("the database is away")];
  cache.on("error", (error) => errors.push(error));
  const behind = cache.writeBehind("throws");
  await behind.set("k", 1);
  behind.run(async (portion) => {
    if (!errors.length) throw down;
    stored.push(...portion);
  });
  await eventually(() => stored.length, "the source has it");
  assert.deepEqual([errors[0].cause, stored], [down, [["k", 1]]]);
});

test("keys are their bytes, behind the client's keyPrefix", async (t) => {
  const behind = start(t, { keyPrefix: "app:" }).writeBehind("bytes");
  const [one, other] = [Buffer.from([0xff, 1]), Buffer.from([0xfe, 1])];
  await Promise.all([behind.set(one, 1), behind.set(other, 2), behind.set(Buffer.from("é"), 3), behind.set("\ud800", 4)]);
  const inCluster = Buffer.concat([Buffer.from("app:"), behind.key(one)]);
  assert.equal(await plain.del(inCluster), 1);
  assert.equal(await behind.getOrLoad(one, () => assert.fail("the source has an old value")), 1);
  assert.deepEqual(Buffer.from(behind.key("\ud800")), behind.key(Buffer.from("\ufffd")));
  const stored = work(behind);
  const left = async () => (await plain.keys("app:{bytes:*")).filter((key) => /\}(worker)?$/.test(key));
  await eventually(async () => !(await left()).length, "queues and leases are gone");
  assert.deepEqual(stored.sort(([, a], [, b]) => a - b), [[one, 1], [other, 2], ["é", 3], ["\ufffd", 4]]);
});
