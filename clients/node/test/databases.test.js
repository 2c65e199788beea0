// A cache in a numbered database.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Redis } from "ioredis";
import { eventually, freePorts, startCluster } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, during, heard } from "./setup.js";

/** One for each shard of database 0. */
const KEYS = ["{a}key", "{b}key", "{c}key"];

let cluster;
let port;
before(async () => {
  port = (await freePorts(4)) + 1;
  cluster = await startCluster({ flags: `--standalone-port ${(port - 1) / 10}{node}` });
});
after(() => cluster?.stop());

async function follows(cache, writer, value, prefix = "") {
  for (const key of KEYS) await writer.set(prefix + key, value);
  for (const key of KEYS) await become(cache, key, value);
}

test("a cache keeps and hears only the keys of its client's database", async (t) => {
  const [zero, two] = [clientAt(t, port), clientAt(t, port, { db: 2 })];
  const cache = cacheOver(t, during(t, new Redis(`redis://127.0.0.1:${port}/2`)));
  const prefixed = cacheOver(t, clientAt(t, port, { db: 2, keyPrefix: "app:" }));
  const [changed, errors] = [heard(cache, "changed"), heard(cache, "error")];
  await follows(cache, two, 1);
  for (const key of KEYS) await zero.set(`${key}:of zero`, 1);
  await zero.flushdb();
  await follows(cache, two, 2);
  assert.deepEqual([changed.filter((key) => key.endsWith("zero")), cache.stats().flushes], [[], 0]);
  for (const value of [3, 4]) await follows(prefixed, two, value, "app:");
  assert.equal(await prefixed.getOrLoad("loaded", async () => 5), 5);
  assert.equal(await cache.set("set", 6), "now");
  assert.deepEqual([await two.mget("app:loaded", "set"), await zero.dbsize(), errors], [["5", "6"], 0, []]);
  await two.flushdb();
  await become(cache, KEYS[0], undefined);
});

test("it moves with a client that selects another, and stays there after a reconnect", async (t) => {
  const [zero, three] = [clientAt(t, port), clientAt(t, port, { db: 3 })];
  const { cache, client, cut, mend } = await behindLine(t, port);
  await three.set(KEYS[0], 30);
  await follows(cache, zero, 1);
  const [written, , read] = await Promise.all([cache.set("before", 1), client.select(3), cache.get(KEYS[0])]);
  assert.deepEqual([written, read, await zero.get("before")], ["now", 30, "1"]);
  await follows(cache, three, 2);
  await cut();
  mend();
  await follows(cache, three, 3);
  await assert.rejects(client.select(9_999));
  for (const value of [4, 5]) await follows(cache, three, value);
});

test("a read during a reconnect is of the selected database, also if the client forgets that as ioredis 5 does", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, port, {}, { maxRetriesPerRequest: null });
  await clientAt(t, port, { db: 10 }).set("reconnect", 10);
  await client.select(10);
  client.on("reconnecting", () => (client.condition = { ...client.condition, select: 0 }));
  await cut();
  mend();
  const read = await new Promise((resolve) => client.once("connecting", () => resolve(cache.get("reconnect"))));
  assert.equal(read, 10);
});

test("a read behind a select does not get the value of a write before it", async (t) => {
  const client = clientAt(t, port, { db: 6 });
  const cache = cacheOver(t, client);
  await clientAt(t, port, { db: 7 }).set("crossing", 7);
  await become(cache, "crossing", undefined);
  // Only a write with a deadline leaves with its call, so that the SELECT waits for nothing.
  const scripts = t.mock.method(client, "sendCommand");
  await eventually(() => cache.set("crossing", 0).then(() => scripts.mock.calls.filter((call) => call.arguments[0].name === "eval").length > 1), "a write has a deadline");
  const [written, , read] = await Promise.all([cache.set("crossing", 6), client.select(7), cache.get("crossing")]);
  assert.deepEqual([written, read, await clientAt(t, port, { db: 6 }).get("crossing")], ["now", 7, "6"]);
});

test("a write that is under way in an outage does not land in the database that is selected next", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, port, {}, { db: 8, maxRetriesPerRequest: null });
  const nine = clientAt(t, port, { db: 9 });
  await nine.set("running", 9);
  await become(cache, "running", undefined);
  await cut();
  const writing = cache.set("running", 8).catch(() => "failed");
  client.once("select", mend);
  await client.select(9);
  await writing;
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await nine.get("running"), "9");
});

test("a deferred write does not land in the database that is selected next", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, port, { hardTimeoutMs: 600 }, { db: 4, maxRetriesPerRequest: null });
  const errors = heard(cache, "error");
  const five = clientAt(t, port, { db: 5 });
  await five.set("deferred", 1);
  await become(cache, "deferred", undefined);
  await cut();
  assert.equal(await cache.delete("deferred"), "later");
  mend();
  await client.select(5);
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await five.get("deferred"), "1");
  assert.ok(cache.stats().recovered === 1 || /selected another database/.test(errors[0].message));
});
