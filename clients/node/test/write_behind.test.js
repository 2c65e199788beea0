import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Round, SCRIPTS, WriteBehind } from "../src/write_behind.js";
import { numbers } from "./numbers.js";

const read = (name) => readFileSync(new URL(`../../../crates/near-cache/src/write/${name}`, import.meta.url), "utf8");

test("queues are those of the near cache for Rust", () => {
  const source = read("write_behind.rs");
  for (const [name, script] of Object.entries(SCRIPTS)) assert.ok(source.includes(`\n${script}";`), `${name} is another script`);
  for (const line of read("write_behind.txt").trim().split("\n")) {
    const [name, key, inCluster] = line.split(" ");
    assert.equal(new WriteBehind(name).key(key), inCluster);
  }
});

/** Plays a round against a source that fails the first few times, and never takes these. Gives how many are left, and attempts. */
function play(count, failures, unwanted) {
  const next = numbers(1);
  const round = new Round(Array.from({ length: count }, (_, n) => `${n}`), () => next(1_000));
  const stored = new Set();
  let attempts = 0;
  for (let names = round.next(); names.length; names = round.next()) {
    attempts++;
    const isStored = failures-- <= 0 && !names.some((name) => unwanted.includes(name));
    if (isStored) for (const name of names) stored.add(name);
    round.tried(names, isStored);
  }
  return { left: count - stored.size, attempts };
}

test("what the source doesn't want is in nobody's way", () => {
  assert.deepEqual(play(1_000, 0, []), { left: 0, attempts: 4 });
  assert.deepEqual(play(0, 0, []), { left: 0, attempts: 0 });
  const some = play(1_000, 0, ["3", "500", "501"]);
  assert.ok(some.left === 3 && some.attempts < 100, JSON.stringify(some));
  const late = play(1_000, 5, []);
  assert.ok(late.left === 0 && late.attempts < 20, JSON.stringify(late));
  const none = play(1_000, 0, Array.from({ length: 1_000 }, (_, n) => `${n}`));
  assert.ok(none.left === 1_000 && none.attempts < 30, `other queues wait for ${none.attempts} attempts`);
});
