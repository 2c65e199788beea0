// Positions and start-up hooks, many keys, timeouts, early refresh, scopes and the name, against a single node.
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { PositionFile } from "../src/cache.js";
import { eventually, startNode } from "./cluster.js";
import { become, cacheOver, clientAt, heard, heldLoader } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const plain = (t, options) => clientAt(t, node.port, options);

function folderFor(t) {
  const folder = mkdtempSync(join(tmpdir(), "slotcast-positions-"));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  return folder;
}

test("the first sync comes before any read, and a restart goes on from the file", async (t) => {
  const [writer, folder, sync] = [plain(t), folderFor(t), heldLoader()];
  const positions = new PositionFile(join(folder, "positions"));
  const onFirstSync = async () => {
    await sync.load();
    assert.equal(await first.getOrLoad("built", async () => 1), 1, "a hook may use the cache");
  };
  const first = cacheOver(t, plain(t), { positions, onFirstSync, onColdStart: assert.fail });
  const [read, changed] = [first.get("built"), heard(first, "changed")];
  await eventually(() => sync.calls, "the hook runs");
  await writer.set("meanwhile", 1);
  assert.deepEqual([readdirSync(folder), changed], [[], []]);
  sync.release();
  assert.equal(await read, 1);
  assert.ok(changed.includes("meanwhile"));
  first.close();
  await first.savePositions();
  assert.match(readFileSync(join(folder, "positions"), "utf8"), /^\d+:\d+:\d+\n$/);
  assert.deepEqual(readdirSync(folder), ["positions"]);
  await writer.set("missed", 1);
  const second = cacheOver(t, plain(t), { positions, onFirstSync: assert.fail, onColdStart: assert.fail });
  const [missed, dropped] = [heard(second, "changed"), heard(second, "dropped")];
  await second.ready();
  assert.deepEqual([missed, dropped], [["missed"], []]);
});

test("positions of another lineage, of the future, or that are none make a cold start", async (t) => {
  const known = cacheOver(t, plain(t), { positions: [] });
  await known.ready();
  const [shard, lineage] = known.positions()[0].split(":");
  await Promise.all([`${shard}:1:0`, `${shard}:${lineage}:999999999`, "nonsense"].map(async (position) => {
    const onColdStart = t.mock.fn();
    await cacheOver(t, plain(t), { positions: [position], onFirstSync: assert.fail, onColdStart }).on("error", () => {}).ready();
    assert.deepEqual(onColdStart.mock.calls.map((call) => call.arguments), [[{ slots: [[0, 16_383]] }]]);
  }));
});

test("after a hook has failed nothing is served or saved", async (t) => {
  const positions = { load: () => [], save: t.mock.fn() };
  const cache = cacheOver(t, plain(t), { positions, onFirstSync: () => Promise.reject(new Error("no database")) });
  const errors = heard(cache, "error");
  await assert.rejects(cache.get("a"), /no database/);
  await cache.savePositions();
  await eventually(() => errors.length, "it is told");
  assert.equal(positions.save.mock.callCount(), 0);
});

test("many keys are written and read in one call", async (t) => {
  const cache = cacheOver(t, plain(t));
  assert.equal(await cache.setMany(new Map([["many:1", 1], ["many:2", null]]), { ttlMs: 9_000 }), "now");
  assert.deepEqual(await cache.getMany(["many:2", "many:3", "many:1"]), [null, undefined, 1]);
  assert.ok((await plain(t).pttl("many:1")) <= 9_000);
});

test("a batch leaves at the end of its request, and removes its keys if that fails", async (t) => {
  const [other, cache] = [plain(t), cacheOver(t, plain(t))];
  const there = () => other.mget("batch:a", "batch:b");
  await other.set("batch:b", 0);
  const result = await cache.batch(async (batch) => {
    batch.set("batch:a", 1).set("batch:a", 2).delete("batch:b");
    assert.deepEqual([await batch.get("batch:a"), await batch.get("batch:b"), await there()], [2, undefined, [null, "0"]]);
    return "done";
  });
  assert.deepEqual([result, await there()], ["done", ["2", null]]);
  await assert.rejects(cache.batch((batch) => batch.set("batch:a", 3) && assert.fail("no database")), /no database/);
  assert.deepEqual(await there(), [null, null]);
  const batch = cache.batch();
  await batch.commit();
  assert.throws(() => batch.delete("batch:a"), /has ended/);
});

test("a slow loader's callers get the last value or an error, and the load goes on", async (t) => {
  const [other, cache] = [plain(t), cacheOver(t, plain(t), { staleForMs: 60_000, loadSoftTimeoutMs: 10 })];
  await become(cache, "slow", undefined);
  await other.set("slow", 1, "PX", 2_000);
  await become(cache, "slow", 1);
  await become(cache, "slow", undefined);
  const held = heldLoader(2);
  assert.deepEqual(await cache.read("slow", held.load), { value: 1, source: "stale" });
  await assert.rejects(cache.getOrLoad("slow:new", held.load, { loadHardTimeoutMs: 10 }), /the loader has not answered within 10 ms/);
  held.release();
  for (const key of ["slow", "slow:new"]) await become(cache, key, 2);
});

test("a value that is due is loaded anew by one process, and nobody waits", async (t) => {
  const caches = [cacheOver(t, plain(t)), cacheOver(t, plain(t))];
  await caches[0].set("due", 1, { ttlMs: 60_000 });
  for (const cache of caches) await become(cache, "due", 1);
  assert.equal(await caches[0].getOrLoad("due", assert.fail, { refreshAt: 0.9 }), 1);
  const held = heldLoader(2);
  for (const cache of caches) assert.deepEqual(await cache.read("due", held.load, { refreshAt: 0 }), { value: 1, source: "near" });
  await eventually(() => held.calls, "it is being loaded").then(held.release);
  for (const cache of caches) await become(cache, "due", 2);
  assert.equal(held.calls, 1);
});

test("a scope has the names that Rust and earlier releases give", async (t) => {
  const [other, shop] = [plain(t), cacheOver(t, plain(t)).scope("shop")];
  await other.mset("shop", "00000000000e0123", "shop:tag:\uffff", '"0123456789abcdef"', "shop:tag:😀", "fedcba9876543210");
  assert.equal(await shop.tagged("a", ["😀", "\uffff"]), "a@00000000000e0123@0123456789abcdef@fedcba9876543210");
  assert.deepEqual(await shop.key(Buffer.from([0xff])), Buffer.from("\xff@00000000000e0123", "latin1"));
  await shop.clear();
  const token = await other.get("shop");
  assert.deepEqual([await shop.key("a"), String(JSON.parse(token))], [`a@${token}`, token]);
});

test("keyPrefix is before scopes and writes behind too", async (t) => {
  const [other, cache] = [plain(t), cacheOver(t, plain(t, { keyPrefix: "app:" }))];
  assert.equal(await cache.scope("shop").key("a"), `a@${await other.get("app:shop")}`);
  const [views, stored] = [cache.writeBehind("views"), []];
  await views.set("42", 7);
  assert.deepEqual([await other.get(`app:${views.key("42")}`), await views.getOrLoad("42", assert.fail)], ["7", 7]);
  const worker = views.run(async (portion) => stored.push(...portion));
  await eventually(() => stored.length, "it is stored");
  cache.close();
  await worker;
  assert.deepEqual(stored, [["42", 7]]);
});

test("events name a key as the application does", async (t) => {
  const cache = cacheOver(t, plain(t, { keyPrefix: "app:", enableOfflineQueue: false }));
  const [ended, loaded] = [heard(cache, "ended"), heard(cache, "loaded")];
  assert.equal(await cache.delete("early"), "later", "it is not connected yet");
  await cache.getOrLoad(new TextEncoder().encode("bytes"), async () => 1);
  await eventually(() => ended.length && loaded.length, "both are told");
  assert.deepEqual([ended, loaded], [["early"], ["bytes"]]);
});

test("an early refresh does not replace a write behind by what the source has", async (t) => {
  const [other, cache] = [plain(t), cacheOver(t, plain(t), { refreshAt: 0 })];
  const likes = cache.writeBehind("likes");
  await likes.set("42", "new");
  await other.del(likes.key("42").slice(0, -":42".length)); // it is stored; then a worker that stood still stores "old"
  await become(cache, likes.key("42"), "new");
  await likes.getOrLoad("42", async () => "old");
  for (const key of ["likes:a", "likes:b"]) await cache.getOrLoad(key, async () => 1); // loads that begin later have ended
  assert.equal(await other.get(likes.key("42")), '"new"');
});

test("a cache says who it is on each connection over which it follows", async (t) => {
  const client = plain(t);
  const own = plain(t);
  client.duplicate = () => own;
  const call = t.mock.method(own, "call");
  const said = () => call.mock.calls.map((each) => each.arguments.join(" ")).filter((words) => words.includes("identify"));
  await become(cacheOver(t, client, { name: "checkout" }), "named", undefined);
  await eventually(() => said().length === 1, "it is said");
  own.stream.destroy();
  await eventually(() => said().length === 2, "it is said again");
  assert.match(said()[0], /^invalidations identify [0-9a-f]{16} checkout node$/);
  assert.equal(said()[1], said()[0]);
});
