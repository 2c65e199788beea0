// Calls of a cache and commands of its client take effect in the order in which they were made. Against three nodes, and one.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Cluster } from "ioredis";
import { eventually, startCluster, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, during } from "./setup.js";

let node;
let cluster;
before(async () => {
  [node, cluster] = await Promise.all([startNode(), startCluster()]);
  const admin = clientAt({ after() {} }, node.port);
  await admin.acl("SETUSER", "simple", "on", ">secret", "~*", "&*", "+@all", "-@scripting");
  admin.disconnect();
});
after(() => Promise.all([node.stop(), cluster.stop()]));

const clustered = (t, options) => during(t, new Cluster([{ host: "127.0.0.1", port: cluster.port }], options));
const WAYS = {
  "a plain client": (t) => [clientAt(t, node.port)],
  "automatic pipelines": (t) => [clientAt(t, node.port, { enableAutoPipelining: true })],
  "a key prefix": (t) => [clientAt(t, node.port, { keyPrefix: "app:" })],
  "a user without scripts": (t) => [clientAt(t, node.port, { username: "simple", password: "secret" })],
  "newest wins": (t) => [clientAt(t, node.port), { newestWins: true }],
  "a cluster client": (t) => [clustered(t)],
};

/** Makes calls on three keys without waiting, and gives what the reads return and what they should. */
async function play(cache, client, name, seed) {
  const random = (below) => (seed = (seed * 48_271) % 2_147_483_647) % below;
  const model = new Map();
  const writes = [];
  const reads = [];
  const expected = [];
  const parse = (text) => JSON.parse(text) ?? undefined;
  for (let step = 0; step < 120; step++) {
    const key = `${name}:${random(3)}`;
    const write = (writing, value) => {
      writes.push(writing);
      model.set(key, value);
    };
    const read = (reading) => {
      reads.push(reading.then((value) => [step, value]));
      expected.push([step, model.get(key)]);
    };
    [
      () => write(cache.set(key, step), step),
      () => write(cache.setMany([[key, step]]), step),
      () => write(cache.delete(key), undefined),
      () => write(client.set(key, step), step),
      () => write(client.del(key), undefined),
      () => read(client.get(key).then(parse)),
      () => read(cache.get(key)),
      () => read(client.pipeline().exists(key).get(key).exec().then((replies) => parse(replies[1][1]))),
      () => write(client.multi().incr(key).exec(), (model.get(key) ?? 0) + 1),
    ][random(client.options.enableAutoPipelining ? 7 : 9)](); // ioredis lets the last two overtake automatic pipelines
  }
  await Promise.all(writes);
  return [await Promise.all(reads), expected];
}

for (const [name, open] of Object.entries(WAYS)) {
  test(`calls and commands that nobody awaits keep their order, with ${name}`, async (t) => {
    const [client, options] = open(t);
    await client.ping();
    const cache = cacheOver(t, client, options);
    for (let seed = 1; seed <= 5; seed++) assert.deepEqual(...(await play(cache, client, `${name}:${seed}`, seed * 7_919)));
  });
}

test("so they do before the client has connected, also with a command that is older than the cache", async (t) => {
  const client = clientAt(t, node.port);
  const earlier = client.mset("early", 1, "other", 1);
  const cache = cacheOver(t, client);
  const replies = await Promise.all([earlier, cache.delete("early"), client.get("early"), cache.set("other", 2), client.expire("other", 30)]);
  assert.deepEqual(replies, ["OK", "now", null, "now", 1]);
  assert.ok((await client.ttl("other")) <= 30);
});

test("and while a cluster client keeps its pipelines back for the slot map", async (t) => {
  const client = clustered(t, { enableAutoPipelining: true });
  const cache = cacheOver(t, client);
  await Promise.all([client.del("cold:1"), cache.set("cold:1", 1), cache.set("cold:2", 2), client.del("cold:2"), client.set("cold:3", 3), cache.delete("cold:3")]);
  assert.deepEqual(await Promise.all([1, 2, 3].map((n) => client.get(`cold:${n}`))), ["1", null, null]);
});

test("a busy key takes few requests", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  await become(cache, "clock", undefined);
  await cache.set("busy", 0);
  const sent = t.mock.method(client, "sendCommand").mock;
  await Promise.all(Array.from({ length: 2_000 }, (_, n) => cache.set("busy", n)));
  assert.ok(sent.callCount() < 200, `${sent.callCount()} requests`);
  assert.equal(await client.get("busy"), "1999");
});

test("a command that does not name the key comes after the write too", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  for (let n = 0; n < 20; n++) {
    const [, , seen] = await Promise.all([cache.set("unnamed", -1), cache.set("unnamed", n), client.eval("return redis.call('get', 'unnamed')", 0)]);
    assert.equal(seen, String(n));
  }
  await Promise.all([cache.set("flushed", 1), cache.writeBehind("flushed").set("k", 1), client.flushall(), cache.set("left", 1)]);
  assert.deepEqual(await client.keys("*"), ["left"]);
});

test("a hit comes after a write that is under way", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  await cache.set("hit", 1);
  await become(cache, "hit", 1);
  const replies = await Promise.all([cache.set("hit", 2), cache.get("hit"), cache.delete("hit"), cache.get("hit"), cache.set("hit", 3)]);
  assert.deepEqual(replies, ["now", 2, "now", undefined, "now"]);
  await become(cache, "hit", 3);
  assert.deepEqual(await Promise.all([client.del("hit"), cache.get("hit")]), [1, undefined]);
  await cache.set("hit", 4);
  await become(cache, "hit", 4);
  assert.deepEqual(await Promise.all([client.expire("hit", 0), cache.get("hit")]), [1, undefined]);
});

test("the last of thousands of keys in one call keeps its place", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  const keys = Array.from({ length: 2_100 }, (_, n) => `many:${n}`);
  const writing = cache.setMany(keys.map((key) => [key, 1]));
  const [, values] = await Promise.all([writing, cache.getMany(keys), cache.delete(keys.at(-1)), client.del(keys.at(-2))]);
  assert.deepEqual(new Set(values), new Set([1]));
  assert.deepEqual(await client.mget(keys.slice(-3)), ["1", null, null]);
});

test("once the shard's clock is known, a write lands without any reply", async (t) => {
  const direct = clientAt(t, node.port);
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  await become(cache, "clock", undefined);
  await cache.set("removed", 1);
  const absent = await direct.call("version", "absent");
  client.stream.pause();
  const writes = [cache.set("written", 0), client.ttl("written").then(() => "now"), cache.set("written", 1), cache.delete("absent"), cache.delete("removed")];
  await eventually(async () => (await direct.mget("written", "removed")).join() === "1,", "both have landed", 4_000);
  client.stream.resume();
  assert.deepEqual(await Promise.all(writes), Array(5).fill("now"));
  assert.equal(await direct.call("set", "absent", "loaded", "IFVERSION", absent), null, "the removal of an absent key stops loads");
});

test("a write that misses its deadline behind a blocking command lands, unless a later one has", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  await become(cache, "clock", undefined);
  await cache.set("slow", 1);
  const blocking = client.blpop("nothing", 1.2);
  const keys = ["slow", "slow:deleted", "slow:set", "slow:twice", "slow:counted", "slow:taken"];
  const writes = keys.map((key) => cache.set(key, 5));
  await Promise.all([blocking, client.del(keys[1]), client.set(keys[2], 6), cache.set(keys[3], 7), client.incr(keys[4]), client.getdel(keys[5])]);
  assert.deepEqual(await Promise.all(writes), ["now", "now", "now", "now", "later", "later"]);
  assert.equal(await cache.get(keys[5]), undefined);
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.deepEqual(await client.mget(keys), ["5", null, "6", "7", null, null]);
});

test("neither a write-through nor another cache of the client lands over a later delete", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  await become(cache, "clock", undefined);
  await cache.set("through", 0);
  await Promise.all([cache.writeThrough("through", 1, async () => {}), cache.delete("through")]);
  await Promise.all([cacheOver(t, client).set("sibling", 1), cache.delete("sibling")]);
  assert.equal(await client.exists("through", "sibling"), 0);
});

test("a deferred write does not undo a later SET of the client", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, node.port, { hardTimeoutMs: 500 }, { maxRetriesPerRequest: null });
  await become(cache, "undone:1", undefined);
  await cut();
  assert.deepEqual(await Promise.all([cache.delete("undone:1"), cache.set("undone:2", 1)]), ["later", "later"]);
  const setting = Promise.all([client.set("undone:1", 2), client.set("undone:2", 2)]);
  mend();
  await setting;
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.deepEqual(await client.mget("undone:1", "undone:2"), ["2", "2"]);
});

test("a read that waits for a write and then asks the cluster is not passed by the next write", async (t) => {
  const client = clientAt(t, node.port);
  // Their first writes have no deadline, and the other's write makes the read doubt the value of its own.
  const [cache, other] = [cacheOver(t, client), cacheOver(t, client)];
  const [, , read] = await Promise.all([cache.set("passed", 1), other.set("passed", 2), cache.get("passed"), cache.set("passed", 3)]);
  assert.deepEqual([read, await client.get("passed")], [2, "3"]);
});
