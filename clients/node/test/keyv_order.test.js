// The order of calls on a store that a Keyv has: direct ones, and those mixed with Keyv's. Keyv 6 is in tests/clients/keyv.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, test } from "node:test";
import { createCache } from "cache-manager";
import { Keyv, KeyvHooks } from "keyv";
import { KeyvSlotcast } from "../src/keyv.js";
import { startNode } from "./cluster.js";
import { asObject, asText, assertInOrder, callsOf, pairsOf, sequencesOf } from "./keyv_sequences.js";
import { cacheOver, clientAt } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const newCache = (t) => cacheOver(t, clientAt(t, node.port));
const newStore = (t, Store = KeyvSlotcast) => new Store(newCache(t), { name: randomUUID() });
/** The pairs that Keyv 5 itself hands over in reverse, and those that undoing this would reverse. */
const CROSSING = ["keyv", "store"].flatMap((label) => [["set", "delete"], ["delete", "set"], ["set", "setMany"], ["setMany", "get"]]
  .map((pair) => pair.map((method) => `${label}.${method}`)));

test("any two calls keep their order, whether each is made on Keyv or on its store", async (t) => {
  const store = newStore(t);
  const calls = { ...callsOf("keyv", new Keyv({ store })), ...callsOf("store", store, "keyv:a", asText) };
  await assertInOrder(calls, pairsOf(calls));
});

test("long sequences on a store and its Keyv keep their order, without a prefix or a serializer", async (t) => {
  const store = newStore(t);
  const keyv = new Keyv({ store, useKeyPrefix: false, serialize: undefined, deserialize: undefined });
  const calls = { ...callsOf("keyv", keyv), ...callsOf("store", store, "a", asObject) };
  await assertInOrder(calls, sequencesOf(calls, 30, 8));
});

test("calls of cache-manager and of its store keep their order", async (t) => {
  const store = newStore(t);
  const manager = createCache({ stores: [new Keyv({ store })] });
  const calls = {
    "manager.get": () => manager.get("a"),
    "manager.mget": () => manager.mget(["a"]),
    "manager.set": (value) => manager.set("a", value),
    "manager.mset": (value) => manager.mset([{ key: "a", value }]),
    "manager.del": () => manager.del("a"),
    "manager.mdel": () => manager.mdel(["a"]),
    "manager.clear": () => manager.clear(),
    ...callsOf("store", store, "keyv:a", asText),
  };
  await assertInOrder(calls, sequencesOf(calls, 30, 8));
});

test("a store without a Keyv keeps the order with a store of the same keys that has one", async (t) => {
  const cache = newCache(t);
  const bare = Object.assign(new KeyvSlotcast(cache, { name: "bare" }), { namespace: "keyv" });
  const store = new KeyvSlotcast(cache, { name: "bare" });
  const calls = { ...callsOf("keyv", new Keyv({ store })), ...callsOf("store", store, "keyv:a", asText), ...callsOf("bare", bare, "keyv:a", asText) };
  await assertInOrder(calls, sequencesOf(calls, 30, 8));
});

test("the order holds with subclasses, spies and proxies", async (t) => {
  class Subclass extends Keyv {}
  class OwnOptions extends KeyvSlotcast {
    opts = {};
    set(...given) {
      return super.set(...given);
    }
  }
  const ways = [
    [KeyvSlotcast, (store) => new Subclass({ store })],
    [KeyvSlotcast, (store) => new Proxy(new Keyv({ store }), {})],
    [KeyvSlotcast, (store) => Object.assign(new Keyv(), { store })],
    [OwnOptions, (store) => new Keyv(store)],
  ];
  for (const [Store, attach] of ways) {
    const store = newStore(t, Store);
    t.mock.method(store, "setMany");
    await assertInOrder({ ...callsOf("keyv", attach(store)), ...callsOf("store", store, "keyv:a", asText) }, CROSSING);
  }
});

test("the calls that a hook of Keyv or a subclass's set makes on the store keep their order", async (t) => {
  const store = newStore(t);
  const keyv = new Keyv({ store });
  let inHook;
  keyv.hooks.addHandler(KeyvHooks.POST_SET, () => (inHook = Promise.all([store.get("b"), store.delete("b"), store.set("b", "new")])));
  await keyv.set("a", 1);
  assert.deepEqual([await inHook, await store.get("b")], [[undefined, false, true], "new"]);

  class Replacing extends KeyvSlotcast {
    async set(key, value) {
      await Promise.all([this.delete(key), super.set(key, value)]);
    }
  }
  const replacing = new Keyv({ store: newStore(t, Replacing) });
  await replacing.set("a", 1);
  assert.equal(await replacing.get("a"), 1);
});

test("the order does not depend on the application's settings for stack traces, and leaves them alone", async (t) => {
  const { prepareStackTrace, stackTraceLimit } = Error;
  t.after(() => Object.assign(Error, { prepareStackTrace, stackTraceLimit }));
  const own = () => "no trace";
  Object.assign(Error, { prepareStackTrace: own, stackTraceLimit: 0 });
  const store = newStore(t);
  await assertInOrder({ ...callsOf("keyv", new Keyv({ store })), ...callsOf("store", store, "keyv:a", asText) }, CROSSING);
  assert.deepEqual([Error.prepareStackTrace, Error.stackTraceLimit], [own, 0]);
});
