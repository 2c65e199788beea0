// One load and one fetch a key, whatever happens to the other keys of its slot.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Flights } from "../src/flights.js";
import { L1, Log } from "../src/l1.js";
import { startNode } from "./cluster.js";
import { become, cacheOver, clientAt, heldLoader } from "./setup.js";

const NUMBERS = Array.from({ length: 40 }, (_, n) => n);

async function start(t) {
  const { port, stop } = await startNode();
  t.after(stop);
  return { cache: cacheOver(t, clientAt(t, port)), other: clientAt(t, port) };
}

/** Reads all numbers twice; how often one was loaded. `meanwhile` happens in each load. */
async function loadsOf(read, meanwhile = (n) => sleep(20 + n)) {
  let loads = 0;
  const load = async (n) => {
    loads++;
    await meanwhile(n);
    return n;
  };
  for (let round = 0; round < 2; round++) assert.deepEqual(await Promise.all(NUMBERS.map((n) => read(n, () => load(n)))), NUMBERS);
  return loads;
}

test("the leases of one hash tag or one queue void no load", async (t) => {
  const { cache } = await start(t);
  const queue = cache.writeBehind("views");
  assert.equal(await loadsOf((n, load) => cache.getOrLoad(`{shop}:${n}`, load)), NUMBERS.length);
  assert.equal(await loadsOf((n, load) => queue.getOrLoad(`${n}`, load)), NUMBERS.length);
});

test("a load gives way to a delete of its own key only", async (t) => {
  const { cache, other } = await start(t);
  await become(cache, "{shop}", undefined);
  const remove = (n) => other.del(n % 4 ? "{shop}:neighbour" : `{shop}:${n}`);
  assert.equal(await loadsOf((n, load) => cache.getOrLoad(`{shop}:${n}`, load), remove), NUMBERS.length * 1.25);
  assert.deepEqual(await other.mget(NUMBERS.map((n) => `{shop}:${n}`)), NUMBERS.map((n) => (n % 4 ? `${n}` : null)));
});

test("neighbours that are deleted and expire all the time void no load", async (t) => {
  const { cache, other } = await start(t);
  let isLoading = true;
  const churn = async () => {
    for (let n = 0; isLoading; n++) await Promise.all([other.set(`{shop}:brief:${n}`, "", "PX", 1), other.del("{shop}:gone")]);
  };
  const loading = loadsOf((n, load) => cache.getOrLoad(`{shop}:${n}`, load)).finally(() => (isLoading = false));
  assert.equal((await Promise.all([loading, churn()]))[0], NUMBERS.length);
});

test("a neighbour's change keeps no value out of the L1, and a forgotten change of the key still does", () => {
  const [l1, log] = [new L1({ maxEntries: 9, maxBytes: 9_999, maxStalenessMs: 9, staleForMs: 0 }), new Log("1:1", 0, 0)];
  const keeps = (key) => l1.keep(key, { value: 1, bytes: 1, log, index: 5, askedAt: 1, ttl: 9 }, 1);
  l1.change(log, "{a}busy", 6, 1);
  assert.deepEqual([keeps("{a}quiet"), keeps("{a}busy")], [true, false]);
  for (let n = 0; n < 20_000; n++) l1.change(log, `{b}${n}`, 7, 1);
  assert.equal(keeps("{a}busy"), false);
});

test("a flight is joined after a change that it has seen, and not after a later one", async () => {
  for (const [changed, expected] of [[5, "first"], [6, "second"]]) {
    for (const isPlacedEarly of [false, true]) {
      const [flights, log, first, second] = [new Flights(9), new Log("1:1", 0, 0), heldLoader("first"), heldLoader("second")];
      let place;
      flights.join("k", log, 1, (_, given) => first.load((place = given)));
      if (isPlacedEarly) place(log, 5);
      flights.outdate("k", log, changed);
      const joined = [1, 2].map(() => flights.join("k", log, 1, second.load));
      place?.(log, 5);
      first.release();
      await sleep(0).then(second.release);
      assert.deepEqual([await Promise.all(joined), second.calls], [[expected, expected], changed - 5]);
    }
  }
});
