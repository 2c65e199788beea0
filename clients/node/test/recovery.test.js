import assert from "node:assert/strict";
import { test } from "node:test";
import calculateSlot from "cluster-key-slot";
import { Breaker } from "../src/breaker.js";
import { Log } from "../src/l1.js";
import { Recovery } from "../src/recovery.js";

/** A write at 0 ms that has failed, where the log has been read up to 10. */
function start(text = "v", log = new Log(7, 10, 0)) {
  const recovery = new Recovery(3);
  const intent = recovery.intend("k", text, 1_000, log, 0);
  recovery.wait("k", intent);
  return { recovery, log, intent, judge: (index, now = 1, present = log) => recovery.judge(intent, present, index, now) };
}

test("a value is written if nobody has changed the key since, once the log has been read so far", () => {
  const { recovery, log, judge } = start();
  assert.equal(judge(12), "wait");
  log.index = 12;
  recovery.change(log, "other", 12);
  assert.equal(judge(12), "write");
  recovery.change(log, "k", 10);
  assert.equal(judge(12), "write", "a change that was known");
  assert.equal(judge(12, 1_000), "delete", "its time is over");
  assert.equal(recovery.waiting("k", 1)?.isOvertaken, false);
  recovery.change(log, "k", 11);
  assert.equal(judge(12), "yield", "unless it is that value: the first attempt may have arrived");
  assert.equal(recovery.waiting("k", 1)?.isOvertaken, true, "a loader knows what is newer");
  assert.equal(judge(13), "wait", "there may be more");
  recovery.change(log, "k", 12);
  assert.equal(judge(12), "delete", "that value may be older than another");
});

test("where nobody can tell, the source decides", () => {
  const { recovery, log, judge } = start();
  assert.equal(judge(10, 1, new Log(7, 10, 0)), "delete", "the log was lost sight of");
  recovery.changeSlots(log, [[calculateSlot("k"), calculateSlot("k")]], 11);
  assert.equal(judge(10), "delete");
  const unknown = new Recovery(3);
  assert.equal(unknown.judge(unknown.intend("k", "v", 1_000, undefined, 0), log, 10, 1), "delete");
  assert.equal(start(null).judge(99), "delete");
});

test("of a key the last write counts, and there is an end to what is remembered", () => {
  const { recovery, log, intent } = start("first");
  const next = recovery.intend("k", "second", 1_000, log, 1);
  assert.equal(recovery.waiting("k", 2)?.text, null, "it is being tried");
  recovery.wait("k", next);
  assert.equal(recovery.waiting("k", 2)?.text, "second");
  assert.deepEqual([recovery.holds("k", intent), recovery.holds("k", next)], [false, true]);
  recovery.end("k", intent);
  assert.deepEqual([recovery.size, recovery.waiting("k", 1_000)?.text], [1, null]);
  for (const key of ["a", "b", "c"]) recovery.wait(key, recovery.intend(key, "v", 1_000, log, 2));
  assert.deepEqual([recovery.size, recovery.waiting("k", 2), recovery.counts.dropped], [3, undefined, 1]);
  assert.equal(recovery.due(3, 2).length, 2);
  assert.deepEqual([recovery.due(600_003, 9), recovery.size], [[], 0], "too old");
});

test("of a value that is too large to be remembered the key is removed", () => {
  const { recovery, log, judge } = start("x".repeat((64 << 20) + 1));
  assert.equal(judge(10), "delete");
  assert.equal(recovery.waiting("k", 1)?.text, null);
  recovery.wait("a", recovery.intend("a", "v", 1_000, log, 1));
  assert.equal(recovery.size, 2, "others have their room");
});

test("what the client may still send comes first", () => {
  const { recovery, log, intent, judge } = start();
  assert.equal(judge(10), "write");
  intent.sent.count++;
  assert.equal(judge(10), "wait");
  const next = recovery.intend("k", "next", 1_000, log, 1);
  assert.ok(next.sent.isLate, "what is sent now might be overtaken");
  recovery.wait("k", next);
  assert.equal(recovery.judge(next, log, 10, 2), "wait");
  intent.sent.count--;
  assert.equal(recovery.judge(next, log, 10, 2), "write");
  assert.equal(recovery.intend("k", "new", 1_000, log, 3).sent.isLate, false);
});

test("what can't be written is in nobody's way", () => {
  const { recovery, log } = start();
  for (const key of ["a", "b"]) recovery.wait(key, recovery.intend(key, "v", 1_000, log, 0));
  const tried = [1, 2, 3, 4].map((now) => recovery.due(now, 1)[0][0]);
  assert.deepEqual(tried, ["k", "a", "b", "k"]);
});

test("a shard that has failed is asked by one now and then until it answers", () => {
  const told = [];
  const breaker = new Breaker((isOpen) => told.push(isOpen));
  let asked = 0;
  for (let now = 0; now < 10_000; now++) {
    if (!breaker.admits(now)) continue;
    asked++;
    breaker.failed(now);
  }
  assert.ok(asked >= 10 && asked <= 30, `${asked} times in 10 s`);
  breaker.answered();
  assert.ok(breaker.admits(10_000) && !breaker.isOpen);
  assert.deepEqual(told, [true, false]);
});

test("an own write explains one change, unless that may have been heard of before", () => {
  for (const [heardBefore, verdict] of [[0, "write"], [1, "yield"]]) {
    const [recovery, log] = [new Recovery(3), new Log(7, 10, 0)];
    const first = recovery.intend("k", "first", 1_000, log, 0);
    recovery.acknowledged(first);
    recovery.end("k", first);
    if (heardBefore) recovery.change(log, "k", ++log.index);
    const second = recovery.intend("k", "second", 1_000, log, 1);
    recovery.wait("k", second);
    recovery.change(log, "k", ++log.index);
    assert.equal(recovery.judge(second, log, log.index, 2), verdict);
  }
});

test("a write that is given up for room or age is reported", () => {
  const reasons = [];
  const recovery = new Recovery(1, undefined, (why) => reasons.push(why));
  for (const key of ["a", "b"]) recovery.wait(key, recovery.intend(key, null, Infinity, undefined, 0));
  recovery.due(600_001, 1);
  assert.deepEqual(reasons, ["too many writes wait for the cluster", "the cluster was away for too long"]);
});

test("an unanswered write from before its log was followed is still known", () => {
  const recovery = new Recovery(10);
  recovery.uncertain(recovery.intend("k", "first", Infinity, undefined, 0));
  recovery.intend("k", "second", Infinity, { index: 0 }, 1);
  assert.equal(recovery.unanswered("k").length, 1);
});

test("the value before a deferred write stays hidden until a later write is acknowledged", () => {
  const { recovery, log } = start();
  const writes = [1, 2, 3, 4, 5].map((now) => recovery.intend("k", `v${now}`, 1_000, log, now));
  const read = () => recovery.waiting("k", 6)?.text;
  assert.equal(read(), null);
  recovery.end("k", writes[0]);
  assert.equal(read(), undefined);
  recovery.wait("k", writes[2]);
  recovery.end("k", writes[1]);
  assert.equal(read(), null);
  recovery.end("k", writes[3]);
  assert.equal(read(), undefined);
});
