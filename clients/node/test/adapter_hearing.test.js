// What a cache hears, and sends, when only adapters use it. On one node.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, test } from "node:test";
import { Keyv } from "keyv";
import { KeyvSlotcast } from "../src/keyv.js";
import { createHandlers } from "../src/next.js";
import { eventually, startLine, startNode } from "./cluster.js";
import { cacheOver, clientAt } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const FOREIGN_WRITES = 200;
const STALENESS_MS = 1_000;
const FETCH = { kind: "FETCH", tags: ["sale"] };

/** Each kind of adapter as `set`, `get` and `clear` of one entry. `id` sets it apart from other applications. */
const ADAPTERS = {
  "a Keyv namespace": (cache, id) => entryOf(new Keyv({ store: new KeyvSlotcast(cache), namespace: id, throwOnErrors: true })),
  "a Keyv store without a namespace": (cache, id) => entryOf(new KeyvSlotcast(cache, { name: id })),
  "the handlers of Next.js": (cache, id) => {
    const { CacheHandler } = createHandlers(cache, { name: id, timeoutMs: 30_000, onError: assert.ifError });
    return {
      set: (body) => new CacheHandler({}).set("a", { kind: "FETCH", body }, FETCH),
      get: async () => (await new CacheHandler({}).get("a", FETCH))?.value.body,
      clear: () => new CacheHandler({}).revalidateTag("sale"),
    };
  },
};

function entryOf(keyv) {
  return { set: (value) => keyv.set("a", value), get: () => keyv.get("a"), clear: () => keyv.clear() };
}

function processWith(t, adapter, id, clientOptions) {
  const cache = cacheOver(t, clientAt(t, node.port, clientOptions));
  return { cache, ...adapter(cache, id) };
}

/** Until a process has this value without asking the cluster. */
function keeps({ cache, get }, expected) {
  return eventually(async () => {
    const { cluster } = cache.stats();
    return (await get()) === expected && cache.stats().cluster === cluster;
  }, `${expected} is kept`);
}

/** The reader hears the writer's changes, which come behind the others in the log, and far fewer than these. */
async function assertDeafTo(reader, writer, writeOthers) {
  await writer.set("first");
  await keeps(reader, "first");
  const { changes } = reader.cache.stats();
  await Promise.all(Array.from({ length: FOREIGN_WRITES }, (_, n) => writeOthers(n)));
  await writer.set("second");
  await keeps(reader, "second");
  await writer.clear();
  await keeps(reader, undefined);
  const heard = reader.cache.stats().changes - changes;
  assert.ok(heard > 0 && heard < FOREIGN_WRITES / 10, `it has heard ${heard} changes`);
}

for (const [kind, adapter] of Object.entries(ADAPTERS)) {
  test(`a cache with ${kind} hears no other application`, async (t) => {
    const id = randomUUID();
    const other = clientAt(t, node.port);
    const writeOthers = (n) => other.set(`${["keyv:other", "next", "sessions"][n % 3]}:${n}`, "1");
    await assertDeafTo(processWith(t, adapter, id), processWith(t, adapter, id), writeOthers);
  });

  test(`a cache with ${kind} works in a numbered database, and hears no other`, async (t) => {
    const id = randomUUID();
    const inZero = processWith(t, adapter, id);
    await inZero.set("zero");
    const other = clientAt(t, node.port);
    const writeOthers = (n) => other.set(`${n % 2 ? "keyv:" : ""}${id}:other:${n}`, "1");
    await assertDeafTo(processWith(t, adapter, id, { db: 3 }), processWith(t, adapter, id, { db: 3 }), writeOthers);
    assert.equal(await processWith(t, adapter, id).get(), "zero");
  });
}

test("a cache with a Keyv namespace for each tenant hears only the keys of Keyv", async (t) => {
  const adapter = ADAPTERS["a Keyv namespace"];
  const cache = cacheOver(t, clientAt(t, node.port, { keyPrefix: "app:" }));
  const tenants = Array.from({ length: 100 }, (_, n) => adapter(cache, `${n}th`));
  const other = clientAt(t, node.port);
  await assertDeafTo({ cache, ...tenants.at(-1) }, processWith(t, adapter, "99th", { keyPrefix: "app:" }), (n) => other.set(`app:sessions:${n}`, "1"));
});

test("a Keyv store in a numbered database iterates over that database", async (t) => {
  const [zero, three] = [0, 3].map((db) => new KeyvSlotcast(cacheOver(t, clientAt(t, node.port, { db })), { name: "iterated" }));
  await Promise.all([zero.set("zero", 0), three.set("three", 3)]);
  const entries = [];
  for await (const entry of three.iterator()) entries.push(entry);
  assert.deepEqual(entries, [["three", 3]]);
});

test("idle adapters let their cache fall silent, and then read what has changed meanwhile", async (t) => {
  const id = randomUUID();
  let sentAt = 0;
  const onRequest = (bytes, far) => {
    sentAt = performance.now();
    far.write(bytes);
  };
  const line = await startLine(node.port, { onRequest });
  t.after(line.close);
  const cache = cacheOver(t, clientAt(t, line.port), { maxStalenessMs: STALENESS_MS });
  const adapters = Object.values(ADAPTERS);
  const readers = adapters.map((adapter, n) => ({ cache, ...adapter(cache, id + n) }));
  const writers = adapters.map((adapter, n) => processWith(t, adapter, id + n));
  for (const reader of readers) await reader.set("first").then(() => keeps(reader, "first"));
  await eventually(() => performance.now() - sentAt > STALENESS_MS, "it sends nothing for as long as several proofs take");
  for (const writer of writers) await writer.set("second");
  assert.deepEqual(await Promise.all(readers.map(({ get }) => get())), ["second", "second", "second"]);
});
