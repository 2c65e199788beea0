import assert from "node:assert/strict";
import { test } from "node:test";
import calculateSlot from "cluster-key-slot";
import { L1, Log } from "../src/l1.js";
import { numbers } from "./numbers.js";

const LIMITS = { maxEntries: 100, maxBytes: 1 << 20, maxStalenessMs: 2_000, staleForMs: 10_000 };

/** An L1, a log followed since 0 ms from index 10 on, and a short way to keep what was read. */
function start(limits = {}) {
  const l1 = new L1({ ...LIMITS, ...limits });
  const log = new Log(7, 10, 0);
  const keep = (key, value, index, now = 0, ttl = Infinity) => l1.keep(key, { value, bytes: 1, log, index, askedAt: now, ttl }, now);
  return { l1, log, keep };
}

test("an entry is served until its time is over", () => {
  const { l1, log, keep } = start();
  keep("a", 1, 10, 0, 500);
  assert.equal(l1.find("a", 499)?.value, 1);
  assert.equal(l1.find("a", 500), undefined);
  assert.equal(l1.findLast("a", 500)?.value, 1);
  log.verifiedAt = 20_000;
  assert.equal(l1.findLast("a", 10_499)?.value, 1);
  assert.equal(l1.findLast("a", 10_500), undefined, "a last value has its time too");
});

test("without news from the log nothing is served, and everything again when there is some", () => {
  const { l1, log, keep } = start();
  keep("a", 1, 10);
  assert.equal(l1.find("a", 1_999)?.value, 1);
  assert.equal(l1.find("a", 2_000), undefined);
  log.verifiedAt = 2_500;
  assert.equal(l1.find("a", 2_600)?.value, 1);
});

test("S15 a change ends what is older, in whichever order they arrive", () => {
  const { l1, log, keep } = start();
  keep("a", 1, 12);
  l1.change(log, "a", 12, 1);
  assert.equal(l1.find("a", 2)?.value, 1, "it was read behind that change");
  l1.change(log, "a", 13, 3);
  assert.equal(l1.find("a", 3), undefined);
  assert.equal(keep("a", 1, 12, 4), false, "it was read before the change");
  assert.equal(keep("a", 2, 13, 5), true);
  assert.equal(l1.find("a", 6)?.value, 2);
});

test("what was asked for before the log was followed is not kept", () => {
  const { l1, log } = start();
  const read = { value: 1, bytes: 1, log, index: 10, ttl: Infinity };
  assert.equal(l1.keep("a", { ...read, askedAt: -1 }, 1), false);
  assert.equal(l1.keep("a", { ...read, askedAt: 1 }, 1), true);
});

test("slots are dropped as a whole", () => {
  const { l1, log, keep } = start();
  const slot = calculateSlot("a");
  keep("a", 1, 10);
  keep("b", 1, 10);
  l1.changeSlots(log, [[slot, slot]], 11, 1);
  assert.deepEqual([l1.find("a", 2), l1.find("b", 2)?.value], [undefined, 1]);
  assert.equal(keep("a", 1, 10, 3), false);
});

test("that a key has expired is kept beside its last value, and a deleted one has none", () => {
  const { l1, log, keep } = start();
  keep("b", 1, 10, 0, 101);
  l1.change(log, "b", 11, 100);
  assert.equal(l1.findLast("b", 300), undefined);
  keep("a", 1, 10, 0, 100);
  l1.change(log, "a", 11, 100);
  keep("a", undefined, 11, 200);
  assert.deepEqual([l1.find("a", 300)?.value, l1.findLast("a", 300)?.value], [undefined, 1]);
  assert.ok(l1.find("a", 300), "it is known to be gone");
  l1.forget("a");
  assert.equal(l1.findLast("a", 300), undefined);
});

test("room is bounded in entries and bytes", () => {
  const { l1, log, keep } = start({ maxEntries: 3, maxBytes: 10_000 });
  for (const key of ["a", "b", "c"]) keep(key, 1, 10);
  l1.find("a", 1);
  keep("d", 1, 10);
  assert.deepEqual(["a", "b", "c", "d"].map((key) => l1.find(key, 1)?.value), [1, undefined, 1, 1]);
  l1.keep("e", { value: 1, bytes: 20_000, log, index: 10, askedAt: 0, ttl: Infinity }, 0);
  assert.equal(l1.find("e", 1), undefined, "it would fill the cache alone");
});

/**
 * Writes, reads and changes that arrive late and more than once. Gives how often a key was served with an older value than
 * the newest change the cache has been told of. `atIndex` stands between what was read and the L1, so that a test can lie.
 */
function play(seed, atIndex = (index) => index) {
  const next = numbers(seed);
  const { l1, log } = start();
  const keys = ["a", "b", "c"];
  const history = Array.from({ length: 11 }, () => "");
  const values = new Map(); // key: [index of its change...]
  const readsUnderWay = [];
  let [told, stale] = [10, 0];
  const newest = (key, upto) => Math.max(0, ...(values.get(key) ?? []).filter((index) => index <= upto));
  for (let now = 0; now < 300; now++) {
    log.verifiedAt = now;
    const key = keys[next(keys.length)];
    const step = next(5);
    if (step === 0) {
      values.set(key, [...(values.get(key) ?? []), history.length]);
      history.push(key);
    } else if (step === 1) {
      const index = history.length - 1 - next(Math.min(3, history.length - 10)); // a node may lag
      readsUnderWay.push([key, { value: newest(key, index), bytes: 1, log, index: atIndex(index), askedAt: now, ttl: Infinity }]);
    } else if (step === 2 && readsUnderWay.length) {
      const [read, value] = readsUnderWay.splice(next(readsUnderWay.length), 1)[0];
      l1.keep(read, value, now);
    } else if (step === 3 && told < history.length - 1) {
      told++;
      for (let times = next(2); times >= 0; times--) l1.change(log, history[told], told, now);
    } else {
      const entry = l1.find(key, now);
      if (entry && entry.value < newest(key, told)) stale++;
    }
  }
  return stale;
}

test("whatever the order, nothing older than a known change is served", () => {
  for (let seed = 0; seed < 500; seed++) assert.equal(play(seed), 0, `seed ${seed}`);
  const lying = Array.from({ length: 500 }, (_, seed) => play(seed, () => Infinity));
  assert.ok(lying.some((stale) => stale > 0), "values without their true position must be noticed");
});

test("dropping a slot doesn't look at the entries of others", () => {
  const { l1, log, keep } = start();
  keep("b", 1, 10);
  const entry = l1.find("b", 1);
  for (const field of ["slot", "log"]) Object.defineProperty(entry, field, { get: () => assert.fail("it was looked at") });
  l1.changeSlots(log, [[calculateSlot("a"), calculateSlot("a")]], 11, 1);
  assert.equal(entry.until, Infinity);
});

test("only an expiry leaves a last value, whenever it is heard of", () => {
  for (const [reason, now, last] of [["deleted", 100, undefined], ["written", 100, undefined], ["evicted", 100, undefined], ["expired", 99, 1], ["unknown", 100, 1]]) {
    const { l1, log, keep } = start();
    keep("a", 1, 10, 0, 100);
    l1.change(log, "a", 11, now, reason);
    assert.deepEqual([l1.find("a", now), l1.findLast("a", 300)?.value], [undefined, last], reason);
  }
});
