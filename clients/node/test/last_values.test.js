// The ways by which a value becomes its key's last one, beyond those of tests/near-caches. Against one node.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, heard, heldLoader } from "./setup.js";

const SHORT = { ttlMs: 2_000 };
const STALE = { staleForMs: 60_000 };
const fail = () => Promise.reject(new Error("no database"));

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

test("a value that was stored and never read is served after it has expired, until it is deleted", async (t) => {
  const direct = clientAt(t, node.port);
  const ways = {
    first: (cache) => cache.getOrLoad("first", () => 1, SHORT),
    twice: (cache) => Promise.all([cache.set("twice", 0), cache.set("twice", 1, SHORT)]),
    through: (cache) => cache.writeThrough("through", 1, async () => {}, SHORT),
    many: (cache) => cache.setMany([["many", 1]], SHORT),
  };
  const cache = cacheOver(t, clientAt(t, node.port));
  for (const store of Object.values(ways)) await store(cache);
  await eventually(async () => (await direct.dbsize()) === 0, "the node has removed them");
  for (const key of [...Object.keys(ways), ...Object.keys(ways)]) {
    assert.deepEqual([key, await cache.read(key, fail, STALE).catch(String)], [key, { value: 1, source: "stale" }]);
  }
  const changed = heard(cache, "changed");
  await direct.del(...Object.keys(ways));
  await direct.set("end", 1);
  await eventually(() => changed.includes("end"), "the removals are heard of");
  for (const key of Object.keys(ways)) await assert.rejects(cache.read(key, fail, STALE), /no database/);
});

test("a delete that is heard of only after the value's time is not taken for its expiry", async (t) => {
  const direct = clientAt(t, node.port);
  const { cache, cut, mend } = await behindLine(t, node.port, STALE);
  await become(cache, "unheard", undefined);
  await cache.set("unheard", 1, SHORT);
  await become(cache, "unheard", 1);
  await cut();
  await direct.del("unheard");
  await sleep(SHORT.ttlMs);
  mend();
  await become(cache, "unheard", undefined);
  await assert.rejects(cache.read("unheard", fail), /no database/);
});

test("with decodeLoaded, a miss and a hit give the same", async (t) => {
  const date = new Date(0);
  const cache = cacheOver(t, clientAt(t, node.port), { decodeLoaded: true });
  const loader = heldLoader(date);
  loader.release();
  assert.deepEqual(await cache.read("date", loader.load), { value: date.toJSON(), source: "loader" });
  await become(cache, "date", date.toJSON());
  assert.equal(await cacheOver(t, clientAt(t, node.port)).getOrLoad("as loaded", loader.load), date);
});

test("an expiry is known by its reason, also if it is heard of late", async (t) => {
  const direct = clientAt(t, node.port);
  const { cache, cut, mend } = await behindLine(t, node.port, STALE);
  await become(cache, "late:read", undefined);
  await cache.set("late:read", 1, SHORT);
  await cache.set("late:written", 1, SHORT);
  await become(cache, "late:read", 1);
  await cut();
  await eventually(async () => (await direct.exists("late:read", "late:written")) === 0, "they have expired");
  mend();
  for (const key of ["late:read", "late:written"]) {
    await become(cache, key, undefined);
    assert.deepEqual(await eventually(() => cache.read(key, fail).catch(() => false), `${key} has a last value`), { value: 1, source: "stale" });
  }
});
