// Which hits are reported, and when.
import assert from "node:assert/strict";
import { test } from "node:test";
import { HitReports } from "../src/hit_reports.js";
import { HitSchedule } from "../src/hit_schedule.js";
import { L1, Log } from "../src/l1.js";

function scheduled(maxEntries) {
  const [l1, log] = [new L1({ maxEntries, maxBytes: 1 << 30, maxStalenessMs: 1, staleForMs: 0 }), new Log("1:1", 0, 0)];
  const schedule = new HitSchedule({ size: maxEntries, peek: (key) => l1.peek(key, 0) });
  l1.onFirstHit = (key, value) => schedule.add(key, value === "token");
  const read = (key, value, hits) => {
    l1.keep(key, { value, bytes: 1, log, index: 0, askedAt: 0, ttl: Infinity }, 0);
    for (let hit = 0; hit < hits; hit++) l1.find(key, 0);
  };
  return { l1, schedule, read };
}

test("hits are spread over rests while the cluster changes", () => {
  for (const [hits, changes, reports] of [[0, 200, 0], [1, 200, 1], [3, 200, 3], [999, 200, 15], [999, 0, 2]]) {
    const { l1, schedule, read } = scheduled(10);
    read("key", 1, hits);
    read("absent", undefined, hits);
    const reported = Array.from({ length: 30 }, () => schedule.round(changes ? 0 : 1_000, changes).values).flat();
    assert.deepEqual([reported, schedule.isEmpty], [Array(reports).fill("key"), true]);
    l1.find("key", 0);
    assert.deepEqual(schedule.round(10, 0).values, ["key"]);
  }
});

test("every key gets its turn within the budget, and tokens do not wait", () => {
  const { schedule, read } = scheduled(10_000);
  for (let n = 0; n < 3_000; n++) read(String(n), 1, 2);
  read("scope", "token", 1);
  const rounds = Array.from({ length: 60 }, () => schedule.round(100, 0));
  assert.deepEqual(rounds[0].tokens, ["scope"]);
  assert.ok(rounds.every(({ values }, n) => values.length <= (n ? 100 : 512)));
  assert.equal(new Set(rounds.flatMap(({ values }) => values)).size, 3_000);
});

test("keys that pass through a small cache do not pile up, and one that found no room is taken later", () => {
  const { l1, schedule, read } = scheduled(100);
  for (let n = 0; n < 5_000; n++) read(String(n), 1, 1);
  assert.deepEqual([schedule.round(10, 0).values, schedule.isEmpty], [[], true]);
  l1.find("4999", 0);
  assert.deepEqual(schedule.round(10, 0).values, ["4999"]);
});

test("a report that is due keeps no process alive", (t) => {
  const { l1, read } = scheduled(10);
  const [before, reports] = [process.getActiveResourcesInfo(), new HitReports(l1, {}, { logAt() {} })];
  t.after(() => reports.close());
  read("key", 1, 1);
  assert.deepEqual(process.getActiveResourcesInfo(), before);
});

test("reports are few while nothing is evicted, and keep up once something is", () => {
  const { l1, read } = scheduled(1_000);
  let reported = 0;
  const follower = { logAt: () => void reported++ };
  new HitReports(l1, {}, follower);
  const start = performance.now();
  const reportsIn = (from, to, turnover) => {
    reported = 0;
    for (let ms = from; ms < to; ms += Math.min(follower.betweenReads(turnover, start + ms), 500));
    return reported;
  };
  reportsIn(0, 60_000, 0);
  for (let n = 0; n < 1_000; n++) read(String(n), 1, 1);
  assert.equal(reportsIn(60_000, 89_900, 0), 32);
  assert.equal(reportsIn(90_000, 90_500, 100), 968);
});
