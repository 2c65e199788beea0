// The store for Keyv, and scopes, when a process's token is outdated, unknown or evicted. tests/clients/keyv runs Keyv's own suite.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Cluster } from "ioredis";
import { Keyv } from "keyv";
import { KeyvSlotcast } from "../src/keyv.js";
import { eventually, startCluster, startNode } from "./cluster.js";
import { behindLine, cacheOver, clientAt, during } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const newCache = (t, options) => cacheOver(t, clientAt(t, node.port), options);
const cutOffCache = (t) => behindLine(t, node.port, {}, { enableOfflineQueue: false });
const keyvOver = (cache, namespace) => new Keyv({ store: new KeyvSlotcast(cache), namespace, throwOnErrors: true });

async function entriesOf(keyv) {
  const entries = [];
  for await (const entry of keyv.iterator()) entries.push(entry);
  return entries.sort();
}

test("a Keyv set right after another process's clear, or the token's eviction, is kept", async (t) => {
  const client = clientAt(t, node.port);
  const [one, other] = [keyvOver(newCache(t), "race"), keyvOver(newCache(t), "race")];
  for (let round = 0; round < 30; round++) {
    await [() => one.clear(), () => client.set("keyv:race", String(10 ** 15 + round)), () => client.del("keyv:race")][round % 3]();
    await other.set(`${round}`, round);
    assert.deepEqual(await other.get([`${round}`, `${round - 1}`]), [round, undefined]);
    await eventually(async () => (await one.get(`${round}`)) === round, "the value arrives");
  }
});

test("Keyv's writes of a key keep the order of their calls", async (t) => {
  const store = new KeyvSlotcast(newCache(t), { name: "order" });
  for (let round = 0; round < 3; round++) {
    await Promise.all([store.set("a", 1), store.delete("a"), store.delete("b"), store.set("b", 1), store.set("b", 2)]);
    assert.deepEqual(await store.getMany(["a", "b"]), [undefined, 2]);
  }
});

test("Keyv reads and writes values in the released format", async (t) => {
  const client = clientAt(t, node.port);
  const stored = '{"token":"@1234567890123456","value":"{\\"value\\":7}"}';
  await client.mset("keyv:old", "1234567890123456", "keyv:old:old:a", stored);
  const keyv = keyvOver(newCache(t), "old");
  assert.equal(await keyv.get("a"), 7);
  await keyv.set("b", 7);
  assert.equal(await client.get("keyv:old:old:b"), stored);
});

test("a subclass of the Keyv store may have its own options or namespace", async (t) => {
  for (const Store of [class extends KeyvSlotcast { opts = {}; }, class extends KeyvSlotcast { namespace; }]) {
    const keyv = new Keyv({ store: new Store(newCache(t)), namespace: "subclass" });
    await keyv.set("a", String(Store));
    assert.deepEqual(await entriesOf(keyvOver(newCache(t), "subclass")), [["a", String(Store)]]);
  }
});

test("in an outage a Keyv set is deferred under a known token, and says false without one", async (t) => {
  const { cache, cut, mend } = await cutOffCache(t);
  const [known, unknown] = [keyvOver(cache, "known"), keyvOver(cache, "unknown")];
  const others = ["known", "unknown"].map((namespace) => keyvOver(newCache(t), namespace));
  for (const keyv of others) await keyv.set("a", "old");
  await known.get("a");
  await eventually(async () => (await cache.read("keyv:known")).source === "near", "the token is kept");
  await cut();
  assert.deepEqual([await known.set("a", "new"), await unknown.set("a", "new")], [true, false]);
  assert.deepEqual([await known.get("a"), await unknown.get("a")], ["new", undefined]);
  mend();
  await eventually(async () => (await others[0].get("a")) === "new" && !(await others[1].has("a")), "both writes arrive");
});

test("a deferred Keyv clear is reported, holds in its process, and arrives with what was set after it", async (t) => {
  const { cache, cut, mend } = await cutOffCache(t);
  const [keyv, other] = [keyvOver(cache, "deferred"), keyvOver(newCache(t), "deferred")];
  await other.set("before", 1);
  await eventually(async () => (await cache.read("keyv:deferred:deferred:before")).source === "near", "the value is kept");
  await cut();
  await assert.rejects(keyv.clear(), /deferred/);
  await keyv.set("after", 2);
  assert.deepEqual(await keyv.get(["before", "after"]), [undefined, 2]);
  mend();
  await eventually(async () => (await other.get("after")) === 2 && !(await other.has("before")), "both arrive");
});

test("Keyv iterates over all shards, and over nothing but its namespace's present values", async (t) => {
  const cluster = await startCluster();
  t.after(cluster.stop);
  const client = during(t, new Cluster([{ host: "127.0.0.1", port: cluster.port }], { keyPrefix: "[ä]:", slotsRefreshTimeout: 30_000 }));
  const cache = cacheOver(t, client, { newestWins: true });
  const [keyv, neighbour] = [keyvOver(cache, "a*"), keyvOver(cache, "ab")];
  assert.deepEqual(await entriesOf(keyv), []);
  await Promise.all([keyv.set("cleared", 0), neighbour.set("key:0", 0)]);
  await keyv.clear();
  const entries = Array.from({ length: 50 }, (_, n) => [`key:${n}`, n]).sort();
  await keyv.setMany(entries.map(([key, value]) => ({ key, value })));
  assert.deepEqual(await entriesOf(keyv), entries);
});

const WRITES = {
  delete: (cache, name) => cache.delete(name),
  set: (cache, name) => cache.set(name, "new"),
  batch: (cache, name) => cache.batch((batch) => batch.set(name, "new")),
  writeThrough: (cache, name) => cache.writeThrough(name, "new", async () => {}),
};

test("a write under a name from before a clear removes the key under its present name", async (t) => {
  const client = clientAt(t, node.port, { keyPrefix: "app:" });
  const [one, other] = [cacheOver(t, client), cacheOver(t, client)];
  const inner = async (cache) => cache.scope(await cache.scope("shop").key("aisle"));
  const nameIn = async (cache) => (await inner(cache)).tagged(Buffer.from([255]), ["sale"]);
  const clears = [() => one.scope("shop").clear(), async () => (await inner(one)).clear(), async () => (await inner(one)).removeByTag("sale")];
  for (const [kind, write] of Object.entries(WRITES)) {
    for (const clear of clears) {
      const outdated = await nameIn(other);
      await clear();
      const present = await nameIn(one);
      await one.set(present, "old");
      assert.equal(await client.exists(present), 1);
      await write(other, outdated);
      assert.equal(await client.exists(present), 0, kind);
      assert.deepEqual(await nameIn(other), present);
    }
  }
});

test("a removal under a token that was invented in an outage reaches the key afterwards", async (t) => {
  const { cache, cut, mend } = await cutOffCache(t);
  const other = newCache(t);
  const present = await other.scope("invented").tagged("a", ["sale"]);
  await other.set(present, "old");
  await cut();
  assert.equal(await cache.delete(await cache.scope("invented").tagged("a", ["sale"])), "later");
  mend();
  await eventually(async () => (await other.get(present)) === undefined, "the removal arrives");
});
