// Calls of the adapters and of scopes that nobody awaits: they keep their order, and a close finishes or reports them. Against one node.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { createCache } from "cache-manager";
import { Keyv } from "keyv";
import { KeyvSlotcast } from "../src/keyv.js";
import { createHandlers } from "../src/next.js";
import { eventually, startNode } from "./cluster.js";
import { assertPairsKeepOrder } from "./keyv_pairs.js";
import { behindLine, cacheOver, clientAt, heard, heldLoader } from "./setup.js";

const build = mkdtempSync(join(tmpdir(), "slotcast-next-"));
writeFileSync(join(build, "BUILD_ID"), "build");
let node;
before(async () => (node = await startNode()));
after(async () => {
  await node.stop();
  rmSync(build, { recursive: true });
});

const newCache = (t) => cacheOver(t, clientAt(t, node.port));
const storeOver = (cache, name = randomUUID()) => new KeyvSlotcast(cache, { name });
const keyvOver = (cache, name) => new Keyv({ store: storeOver(cache, name), throwOnErrors: true });

const ENDINGS = {
  close: async (cache, client) => {
    await cache.close();
    client.disconnect();
  },
  quit: (_, client) => client.quit(),
};

test("any two calls of the Keyv store keep their order", (t) => assertPairsKeepOrder(storeOver(newCache(t))));

test("any two calls of Keyv keep their order", (t) => assertPairsKeepOrder(keyvOver(newCache(t))));

test("any two calls of cache-manager keep their order", async (t) => {
  const methods = {
    get: (manager) => manager.get("a"),
    mget: (manager) => manager.mget(["a"]),
    set: (manager, value) => manager.set("a", value),
    mset: (manager, value) => manager.mset([{ key: "a", value }]),
    del: (manager) => manager.del("a"),
    mdel: (manager) => manager.mdel(["a"]),
    clear: (manager) => manager.clear(),
  };
  await assertPairsKeepOrder(createCache({ stores: [keyvOver(newCache(t))] }), methods, { written: (manager) => manager.set("a", "old") });
});

test("two Keyvs over one cache keep their order, in a new namespace and after another process's clear", async (t) => {
  const cache = newCache(t);
  const one = keyvOver(cache, "two");
  const other = keyvOver(cache, "two");
  for (let round = 0; round < 2; round++) {
    const calls = [one.set("a", 1), other.get("a"), other.delete("a"), one.has("a"), one.set("b", 1), other.clear(), one.set("c", 1)];
    assert.deepEqual(await Promise.all(calls), [true, 1, true, false, true, undefined, true]);
    assert.deepEqual(await other.get(["a", "b", "c"]), [undefined, undefined, 1]);
    await keyvOver(newCache(t), "two").clear();
  }
});

test("the end of a long Keyv list is not overtaken", async (t) => {
  const store = storeOver(newCache(t));
  const keys = Array.from({ length: 1_001 }, (_, n) => String(n));
  const [, values] = await Promise.all([store.setMany(keys.map((key) => ({ key, value: 1 }))), store.getMany(keys), store.delete("1000")]);
  assert.deepEqual([values.at(-1), await store.get("1000")], [1, undefined]);
  await Promise.all([store.deleteMany(keys), store.set("1000", 2)]);
  assert.deepEqual(await store.getMany(["999", "1000"]), [undefined, 2]);
});

test("Keyv's iterator and disconnect come after the earlier writes", async (t) => {
  const keyv = keyvOver(newCache(t));
  const [, first] = await Promise.all([keyv.set("a", 1), keyv.iterator().next()]);
  assert.deepEqual(first.value, ["a", 1]);

  const client = clientAt(t, node.port);
  const ending = keyvOver(cacheOver(t, client), "disconnect");
  const calls = [ending.set("a", 1), ending.disconnect().then(() => client.exists("disconnect:keyv:keyv:a"))];
  assert.deepEqual(await Promise.all(calls), [true, 1]);
});

test("the Keyv store's set and delete leave before any reply, and hold up no other key", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  const store = storeOver(cache, "trip");
  await store.setMany([{ key: "gone", value: 1 }, { key: "near", value: 1 }]);
  for (const key of ["trip:", "trip::near"]) await eventually(async () => (await cache.read(key)).source === "near", `${key} is kept`);
  client.stream.pause();
  const calls = Promise.all([store.set("new", 1), store.delete("gone"), client.exists("trip::new"), client.exists("trip::gone")]);
  const hit = await Promise.race([store.get("near"), nextTurn()]);
  client.stream.resume();
  assert.deepEqual([hit, ...(await calls)], [1, true, true, 1, 0]);
});

const FETCH = { kind: "FETCH" };
const PAGE = { kind: "APP_PAGE" };
const data = (body) => ({ ...FETCH, data: { body }, revalidate: 60 });
const page = (html, tags) => ({ ...PAGE, html, headers: { "x-next-cache-tags": tags } });
const rendered = (body) => ({ value: new Blob([body]).stream(), tags: ["sale"], stale: 1, timestamp: performance.timeOrigin + performance.now(), expire: 600, revalidate: 60 });

function server(cache, name = randomUUID()) {
  const { CacheHandler, useCacheHandler } = createHandlers(cache, { name, timeoutMs: 30_000, onError: assert.ifError });
  return { request: () => new CacheHandler({ serverDistDir: join(build, "server") }), functions: useCacheHandler };
}

test("Next.js's writes and reads of an entry keep their order, however long its tags take", async (t) => {
  const handler = server(newCache(t)).request();
  for (const [lookup, first, second] of [[FETCH, data("first"), data("second")], [PAGE, page("first"), page("second")]]) {
    const read = () => handler.get("/a", lookup).then((found) => found?.value);
    const calls = [read(), handler.set("/a", first, { tags: [randomUUID()] }), read(), handler.set("/a", second, {}), read()];
    assert.deepEqual([...(await Promise.all(calls)), await read()], [undefined, undefined, first, undefined, second, second]);
  }
});

test('a slow render for "use cache" neither holds up nor overwrites a later one', async (t) => {
  const { functions } = server(newCache(t));
  const slow = heldLoader(rendered("first"));
  const setting = functions.set("key", slow.load());
  await functions.set("key", Promise.resolve(rendered("second")));
  assert.equal(await text((await functions.get("key")).value), "second");
  slow.release();
  await setting;
  assert.equal(await text((await functions.get("key")).value), "second");
});

test("a revalidation with a profile is overtaken neither by a read nor by an expiry", async (t) => {
  const cache = newCache(t);
  const { functions } = server(cache, "profile");
  await functions.set("key", Promise.resolve(rendered("old")));
  const [, found] = await Promise.all([functions.updateTags(["sale", "unread"], { expire: 600 }), functions.get("key", ["sale"])]);
  assert.equal(found.revalidate, -1);
  await Promise.all([functions.updateTags(["sale"], { expire: 600 }), functions.updateTags(["sale"])]);
  assert.equal((await cache.get("profile:tag:sale")).staleUntil, 0);
});

test("a tagged name is from before a later removeByTag or clear, and from after an earlier one", async (t) => {
  const nameIn = (scope) => scope.tagged("a", ["brand", "sale"]);
  for (const change of [(scope) => scope.removeByTag("sale"), (scope) => scope.clear()]) {
    const old = await nameIn(newCache(t).scope("names"));
    const scope = newCache(t).scope("names");
    const [earlier, , later] = await Promise.all([nameIn(scope), change(scope), nameIn(scope)]);
    assert.deepEqual([earlier, later], [old, await nameIn(scope)]);
    assert.notEqual(later, old);
  }
});

test("a write under an outdated name removes an earlier write under the present name, and no later one", async (t) => {
  const cache = newCache(t);
  const scope = cache.scope("outdated");
  const outdated = await scope.key("a");
  await scope.clear();
  const present = await scope.key("a");
  await Promise.all([cache.delete(outdated), cache.set(present, 1)]);
  assert.equal(await cache.get(present), 1);
  await Promise.all([cache.delete(outdated), assert.rejects(cache.set(present, 2, { ttlMs: -1 }))]);
  assert.equal(await cache.get(present), undefined);
  await Promise.all([cache.delete(outdated), cache.set(present, 3), cache.delete(outdated)]);
  assert.equal(await cache.get(present), undefined);
});

for (const [ending, end] of Object.entries(ENDINGS)) {
  /** Begins a write over a cache of its own, and ends that at once. */
  const endDuring = async (t, write) => {
    const client = clientAt(t, node.port);
    const cache = cacheOver(t, client);
    await client.ping();
    await Promise.all([write(cache), end(cache, client)]);
  };

  test(`${ending} finishes the writes of Keyv`, async (t) => {
    const name = randomUUID();
    const steps = [
      [(keyv) => keyv.set("a", 1), 1],
      [(keyv) => keyv.delete("a"), undefined],
      [(keyv) => keyv.setMany([{ key: "a", value: 2 }]), 2],
      [(keyv) => keyv.clear(), undefined],
    ];
    for (const [write, left] of steps) {
      await endDuring(t, (cache) => write(keyvOver(cache, name)));
      assert.equal(await keyvOver(newCache(t), name).get("a"), left);
    }
  });

  test(`${ending} finishes the writes and revalidations of Next.js`, async (t) => {
    const name = randomUUID();
    await endDuring(t, (cache) => server(cache, name).request().set("hash", data("kept"), { tags: ["prices"] }));
    await endDuring(t, (cache) => server(cache, name).request().set("/a", page("kept", "stock"), {}));
    await endDuring(t, (cache) => server(cache, name).functions.set("key", nextTurn(rendered("kept"))));
    await endDuring(t, (cache) => server(cache, name).functions.updateTags(["sale"], { expire: 600 }));
    const { request, functions } = server(newCache(t), name);
    assert.deepEqual((await request().get("hash", FETCH))?.value, data("kept"));
    assert.equal((await request().get("/a", PAGE))?.value.html, "kept");
    assert.equal((await functions.get("key"))?.revalidate, -1);
  });
}

/** A cache that is cut off has deleted a key under an invented token. The key is `present` in the cluster. */
async function withDeferredCheck(t) {
  const scope = randomUUID();
  const other = newCache(t);
  const present = await other.scope(scope).key("a");
  await other.set(present, "old");
  const cutOff = await behindLine(t, node.port, {}, { enableOfflineQueue: false });
  const errors = heard(cutOff.cache, "error");
  await cutOff.cut();
  assert.equal(await cutOff.cache.delete(await cutOff.cache.scope(scope).key("a")), "later");
  return { ...cutOff, present, errors };
}

test("close carries out a deferred check of a scope's token", async (t) => {
  const { cache, client, mend, present } = await withDeferredCheck(t);
  mend();
  await new Promise((resolve) => client.once("ready", resolve));
  await cache.close();
  assert.equal(await client.exists(present), 0);
});

test("close reports a check of a scope's token that it cannot carry out", async (t) => {
  const { cache, errors } = await withDeferredCheck(t);
  await cache.close();
  await nextTurn();
  assert.equal(errors.filter(({ message }) => message.includes("may have missed its key in a scope")).length, 1);
});
