// What the adapters share with the cache beyond order: no late writes, no needless wait in an outage, and no keys in logs. On one node.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { KeyvSlotcast } from "../src/keyv.js";
import { createHandlers } from "../src/next.js";
import { eventually, startNode } from "./cluster.js";
import { behindLine, cacheOver, clientAt, heldLoader } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const PATIENT = { timeoutMs: 30_000, onError: assert.ifError };
const FETCH = { kind: "FETCH", tags: ["sale"] };
const data = (body) => ({ kind: "FETCH", data: { body }, revalidate: 60 });
const rendered = async (body) => ({ value: new Blob([body]).stream(), tags: ["sale"], timestamp: performance.timeOrigin + performance.now(), expire: 600 });
const newCache = (t, options) => cacheOver(t, clientAt(t, node.port), options);

const ENTRIES = {
  data: {
    set: ({ CacheHandler }, body) => new CacheHandler({}).set("key", data(body), FETCH),
    get: async ({ CacheHandler }) => (await new CacheHandler({}).get("key", FETCH))?.value.data.body,
  },
  function: {
    set: ({ useCacheHandler }, body) => useCacheHandler.set("key", rendered(body)),
    get: ({ useCacheHandler }) => useCacheHandler.get("key").then((found) => found && text(found.value)),
  },
};

/** A server whose write of "late" has timed out, because its tags have not come. `finish` lets them come, and waits for the write. */
async function timedOut(t, name, set) {
  const cache = newCache(t);
  const tags = heldLoader();
  const getOrLoad = cache.getOrLoad.bind(cache);
  cache.getOrLoad = (...given) => tags.load().then(() => getOrLoad(...given));
  const errors = [];
  await set(createHandlers(cache, { name, timeoutMs: 1, onError: (error) => errors.push(error.message) }), "late");
  assert.deepEqual(errors, ["the cluster has not answered within 1 ms"]);
  const handlers = createHandlers(cache, { name, ...PATIENT });
  return { handlers, finish: (get) => Promise.all([get(handlers), tags.release()]) };
}

for (const [kind, { set, get }] of Object.entries(ENTRIES)) {
  test(`a write of Next.js's ${kind} that has timed out overwrites nothing, leaves nothing older, and fills a gap`, async (t) => {
    const server = (name) => createHandlers(newCache(t), { name, ...PATIENT });
    for (const other of ["newer", "older", "none"]) {
      const name = randomUUID();
      if (other === "older") await set(server(name), other);
      const { finish } = await timedOut(t, name, set);
      if (other === "newer") await set(server(name), other);
      await finish(get);
      assert.equal(await get(server(name)), other === "none" ? "late" : undefined, other);
    }
  });
}

test("a write of Next.js that has timed out does not remove the next write of its server", async (t) => {
  const { set, get } = ENTRIES.data;
  const name = randomUUID();
  await set(createHandlers(newCache(t), { name, ...PATIENT }), "older");
  const { handlers, finish } = await timedOut(t, name, set);
  await Promise.all([set(handlers, "next"), finish(get)]);
  assert.equal(await get(handlers), "next");
});

test("a deferred delete of the Keyv store does not wait to learn whether the key existed", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, node.port);
  const store = new KeyvSlotcast(cache, { name: "outage" });
  await store.set("a", 1);
  const asking = heldLoader(false);
  store.has = asking.load;
  await cut();
  let existed;
  store.delete("a").then((result) => (existed = result));
  await eventually(() => existed, "the delete has ended");
  assert.equal(asking.calls, 1);
  mend();
  await eventually(async () => (await client.exists("outage::a")) === 0, "the delete arrives");
});

test("the warnings of Next.js's handlers name no key", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const client = clientAt(t, node.port);
  const { CacheHandler, useCacheHandler } = createHandlers(cacheOver(t, client), { name: "logs", timeoutMs: 30_000 });
  await client.set("logs:data:secret", "no JSON");
  assert.equal(await new CacheHandler({}).get("secret", FETCH), null);
  await useCacheHandler.set("secret", Promise.reject(new TypeError("no session secret")));
  const lines = warn.mock.calls.map((call) => call.arguments.join(" "));
  assert.equal(lines.length, 2);
  assert.match(lines[0], /UndecodableError/);
  assert.doesNotMatch(lines.join(), /secret/);
});
