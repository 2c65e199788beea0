// Newest wins: processes that are cut off write the same key, and come back in any order.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Clock, SCRIPT, recordOf } from "../src/newest.js";
import { eventually, startNode } from "./cluster.js";
import { numbers } from "./numbers.js";
import { become, behindLine, clientAt, heard } from "./setup.js";

/** Between two writes whose order counts: more than a process can be wrong about the cluster's clock on a busy machine. */
const APART_MS = 150;

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

/** A process is wrong about the clock by no more than its fastest write took. */
async function hearsClockSoon(cache) {
  const began = performance.now();
  return (await cache.set("clock", 0)) === "now" && performance.now() - began < APART_MS / 2;
}

/** So many processes, which have all read the key. */
function processes(t, count, key) {
  return Promise.all(Array.from({ length: count }, async () => {
    const process = await behindLine(t, node.port, { newestWins: true }, { enableOfflineQueue: false });
    await become(process.cache, key, undefined);
    await eventually(() => hearsClockSoon(process.cache), "it knows the cluster's clock");
    return process;
  }));
}

async function comeBack(some) {
  for (const { mend } of some) mend();
  for (const { cache } of some) await eventually(() => cache.stats().waiting === 0, "nothing is left");
}

const agree = (all, key, value) => Promise.all(all.map(({ cache }) => become(cache, key, value)));

test("the script and the record's name are those of the cache for Rust", () => {
  assert.equal(SCRIPT, readFileSync(new URL("../../../crates/near-cache/src/write/newest.lua", import.meta.url), "utf8"));
  assert.deepEqual(["a", "{a}b", "a}b", "a{}", ""].map(recordOf), ["a:newest{a}", "{a}b:newest", undefined, undefined, undefined]);
});

test("the clock moves only as far as a reply demands", () => {
  const clock = new Clock();
  assert.deepEqual([clock.hear(1_009, 10, 14), clock.timeOf(20)], [0, 1_020]);
  assert.deepEqual([clock.hear(1_500, 100, 900), clock.timeOf(20)], [0, 1_020], "it was long under way");
  assert.deepEqual([clock.hear(3_009, 1_000, 1_010), clock.timeOf(20)], [1_000, 2_020]);
});

test("S06 of three processes the last writer wins, whoever is back first", async (t) => {
  await Promise.all([[0, 1], [1, 0]].map(async (order) => {
    const key = `three:${order}`;
    const all = await processes(t, 3, key);
    for (const n of [0, 1]) {
      await all[n].cut();
      assert.equal(await all[n].cache.set(key, n), "later");
      await sleep(APART_MS);
    }
    for (const n of order) await comeBack([all[n]]);
    await agree(all, key, 1);
  }));
});

test("S07 of ten processes the last writer wins, also over a removal", async (t) => {
  const [all, next] = [await processes(t, 10, "ten"), numbers(7)];
  const away = all.slice(0, 7);
  await Promise.all(away.map(({ cut }) => cut()));
  for (const n of [0, 4, 8, 6, 9, 3]) await all[n].cache.set("ten", n);
  await all[5].cache.delete("ten");
  await sleep(APART_MS);
  await all[4].cache.set("ten", "last");
  while (away.length) await comeBack(away.splice(next(away.length), 3));
  await agree(all, "ten", "last");
});

test("a deferred write loses to a later one, and leaves a plain client's to the source", async (t) => {
  const [[late, other], plain] = [await processes(t, 2, "lost"), clientAt(t, node.port)];
  await late.cut();
  await Promise.all([late.cache.delete("lost"), late.cache.set("crossed", 1)]);
  await sleep(APART_MS);
  await Promise.all([other.cache.set("lost", 2), plain.set("crossed", 2)]);
  await comeBack([late]);
  assert.deepEqual(await plain.mget("lost", "crossed"), ["2", null]);
});

test("a first attempt that the client sends again after its call has ended is a deferred write", async (t) => {
  const plain = clientAt(t, node.port);
  const { cache, line, mend } = await behindLine(t, node.port, { newestWins: true, hardTimeoutMs: 300 }, { maxRetriesPerRequest: null });
  await become(cache, "resent", undefined);
  await cache.set("resent:clock", 0);
  await eventually(() => cache.stats().waiting === 0, "the clock is known");
  const changed = heard(cache, "changed");
  await plain.set("resent:alone", 0);
  await eventually(() => changed.includes("resent:alone"), "the change is heard of");
  await become(cache, "resent:alone", 0);
  line.hush();
  assert.deepEqual(await Promise.all([cache.set("resent", 1), cache.set("resent:alone", 1)]), ["later", "later"]);
  await plain.set("resent", 2);
  await comeBack([{ cache, mend }]);
  assert.deepEqual(await plain.mget("resent", "resent:alone"), [null, "1"]);
});
