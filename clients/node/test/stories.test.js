// Caches that lose the cluster, its log, or both, and write all the same: from seeds, with the caches' own rules against a log in
// memory. Whatever happened, once all is well again everybody has what the cluster has. As in crates/near-cache (its stories.rs).
//
// `SEEDS=1000 node --test test/stories.test.js` plays more.
import assert from "node:assert/strict";
import { test } from "node:test";
import { L1, Log } from "../src/l1.js";
import { Recovery } from "../src/recovery.js";
import { numbers } from "./numbers.js";

const HOUR = 3_600_000;
const KEYS = ["a", "b", "c"];
const BOUND = 2_000;
const SEEDS = Number(process.env.SEEDS ?? 25);
/** Each process has a clock of its own, fast by up to this (S13): no story may depend on it. */
const WRONG = 1_200_000;

class World {
  now = 0;
  /** What each entry made of which key. */
  entries = [];
  /** The log of changes reaches back to here. */
  floor = 0;
  writes = 0;

  constructor(count, seed, maxIntents = 100) {
    this.next = numbers(seed);
    this.nodes = Array.from({ length: count }, () => this.next(WRONG)).map((ahead) => ({
      now: () => this.now + ahead,
      l1: new L1({ maxEntries: 100, maxBytes: 1 << 20, maxStalenessMs: BOUND, staleForMs: 0 }),
      log: new Log(7, 0, ahead),
      recovery: new Recovery(maxIntents),
      hasCluster: true,
      hasLog: true,
      asked: [],
    }));
  }

  /** The index of a key's last change, which is its version, and what it holds. */
  content(key) {
    const last = this.entries.findLastIndex((entry) => entry.key === key);
    return { version: last + 1, text: this.entries[last]?.text ?? null };
  }

  /** The answer may be lost. */
  append(key, text) {
    this.entries.push({ key, text, at: this.now });
    return this.next(10) > 0;
  }

  write(node, key, text = `${++this.writes}`) {
    const intent = node.recovery.intend(key, text, node.now() + HOUR, node.log, node.now());
    if (node.hasCluster && this.append(key, text)) node.recovery.end(key, intent);
    else node.recovery.wait(key, intent);
    node.l1.forget(key);
  }

  /** The cluster answers a write with an error. */
  refuse(node, key) {
    const { recovery, log, l1 } = node;
    recovery.refuse(key, recovery.intend(key, "refused", node.now() + HOUR, log, node.now()));
    l1.forget(key);
  }

  read(node, key) {
    const waiting = node.recovery.waiting(key, node.now());
    if (waiting) return waiting.text;
    const entry = node.l1.find(key, node.now());
    if (entry) {
      const newer = this.entries.slice(entry.index).find((later) => later.key === key);
      assert.ok(!newer || this.now - newer.at <= BOUND, `${key} is served past the bound`);
      return entry.value;
    }
    const { text } = this.content(key);
    const read = { value: text, bytes: 1, log: node.log, index: this.entries.length, askedAt: node.now(), ttl: Infinity };
    if (node.hasCluster) node.l1.keep(key, read, node.now());
    return text;
  }

  cut(nodes, { cluster = false, log = false }) {
    for (const node of nodes) [node.hasCluster, node.hasLog] = [!cluster, !log];
  }

  hear(node) {
    const { l1, log, recovery, hasLog } = node;
    if (!hasLog) return;
    if (log.index < this.floor) {
      log.index = this.entries.length;
      l1.changeSlots(log, [[0, 16383]], log.index, node.now());
      recovery.changeSlots(log, [[0, 16383]], log.index);
    }
    for (; log.index < this.entries.length; log.index++) {
      const { key } = this.entries[log.index];
      l1.change(log, key, log.index + 1, node.now());
      recovery.change(log, key, log.index + 1);
    }
    log.verifiedAt = node.now();
  }

  ask(node) {
    if (!node.hasCluster || node.asked.length) return;
    const index = this.entries.length;
    node.asked = node.recovery.due(node.now(), 2).map(([key, intent]) => ({ key, intent, index, version: this.content(key).version }));
  }

  /** What cache.js does, and the cluster. */
  settle(node) {
    for (const { key, intent, index, version } of node.asked.splice(0)) {
      const verdict = node.recovery.judge(intent, node.log, index, node.now());
      const present = this.content(key);
      if (!node.hasCluster || verdict === "wait" || present.version !== version) continue;
      const isDone = verdict === "yield" && (present.text === null || present.text === intent.text);
      if (isDone || this.append(key, verdict === "write" ? intent.text : null)) node.recovery.end(key, intent);
      node.l1.forget(key);
    }
  }

  pass(steps) {
    for (; steps > 0; steps--) {
      this.now += 20;
      const node = this.nodes[this.next(this.nodes.length)];
      [this.hear, this.ask, this.settle][this.next(3)].call(this, node);
    }
  }

  end(story) {
    this.cut(this.nodes, {});
    for (let round = 0; round < 100 && this.nodes.some(({ recovery }) => recovery.size); round++) this.pass(10 * this.nodes.length);
    for (const node of this.nodes) {
      assert.equal(node.recovery.size, 0, `${story}: something is left`);
      this.hear(node);
      for (const key of KEYS) assert.equal(this.read(node, key), this.content(key).text, `${story}: ${key}`);
    }
  }
}

/** Plays a story of so many nodes from many seeds. In each all have read `a` at first, and must agree in the end. */
function tell(count, story, maxIntents) {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const world = new World(count, seed, maxIntents);
    try {
      world.append("a", "first");
      world.end("at first");
      story(world, world.nodes);
      world.end("in the end");
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause.message}`, { cause });
    }
  }
}

/** What the cluster has of `a` once all is well. */
function outcome(world) {
  world.end("all is well");
  return world.content("a").text;
}

const BOTH = { cluster: true, log: true };

test("S01 S03 S05 all are cut off and write", () => {
  for (const [count, log] of [[2, true], [3, true], [3, false]]) {
    tell(count, (world, nodes) => {
      world.cut(nodes, { cluster: true, log });
      for (const node of nodes) world.write(node, "a");
      world.pass(50);
      for (const node of nodes) assert.equal(node.recovery.size, 1);
      assert.equal(outcome(world), null, "only the source knows who was the last");
    });
  }
});

test("S02 the log is back before the cluster", () => {
  tell(3, (world, [one, two, three]) => {
    world.cut([one, two], BOTH);
    world.write(one, "a");
    world.write(three, "a", "other");
    world.cut([one, two], { cluster: true });
    world.pass(300);
    assert.equal(world.content("a").text, "other");
    assert.equal(outcome(world), null);
  });
});

test("S04 without recovery nothing is remembered", () => {
  tell(1, (world, [one]) => {
    world.cut([one], BOTH);
    world.write(one, "a");
    assert.equal(one.recovery.size, 0);
    assert.equal(outcome(world), "first");
  }, 0);
});

test("S06 three nodes of which one is behind", () => {
  tell(3, (world, [one, two]) => {
    world.cut([two], BOTH);
    world.write(one, "a");
    world.write(two, "a");
    world.pass(60);
    assert.equal(outcome(world), null, "whoever hasn't seen the other's leaves it to the source");
  });
  tell(3, (world, [one, two]) => {
    world.write(one, "a");
    world.pass(300);
    world.cut([two], { cluster: true });
    world.write(two, "a", "last");
    assert.equal(outcome(world), "last", "nobody has written since");
  });
});

test("S07 ten nodes and everything fails in turn", () => {
  tell(10, (world, nodes) => {
    for (let round = 0; round < 4; round++) {
      nodes.forEach((node, n) => world.cut([node], (n + round) % 2 ? { log: true } : { cluster: true }));
      for (const n of [0, 4, 6, 7, 9, 3]) {
        world.write(nodes[n], n === 7 ? "b" : "a");
        world.pass(world.writes % 7);
      }
      assert.ok(nodes.some(({ recovery }) => recovery.size), "some have to wait");
      world.cut(nodes, { cluster: round === 1, log: round === 2 });
      for (const n of [4, 6]) world.write(nodes[n], "a");
      for (let step = 0; step < 10; step++) {
        world.pass(10);
        for (const node of nodes) world.read(node, "a"); // nothing past the bound
      }
    }
  });
});

test("S08 the last of one's own writes counts", () => {
  tell(2, (world, [one]) => {
    world.cut([one], BOTH);
    world.write(one, "a");
    world.pass(20);
    world.write(one, "a", "last");
    assert.equal(one.recovery.size, 1);
    assert.equal(outcome(world), "last");
  });
});

test("S09 the oldest and the overaged are given up", () => {
  tell(2, (world, [one]) => {
    world.cut([one], BOTH);
    for (const key of KEYS) world.write(one, key);
    assert.deepEqual([one.recovery.size, one.recovery.counts.dropped], [2, 1]);
    world.now += 601_000;
    assert.deepEqual([outcome(world), world.content("b").text, one.recovery.counts.dropped], ["first", null, 3]);
  }, 2);
});

test("S10 S11 who only reads catches up, also if the writer dies with its queue", () => {
  tell(3, (world, [one, two]) => {
    world.cut([two], { log: true });
    world.write(one, "a", "written");
    world.cut([one], BOTH);
    world.write(one, "a", "lost");
    one.recovery = new Recovery(100);
    world.pass(300);
    assert.equal(world.read(two, "a"), "written");
    assert.equal(outcome(world), "written");
  });
});

test("S14 a late removal is done", () => {
  tell(2, (world, [one, two]) => {
    world.cut([one], BOTH);
    world.write(two, "a");
    world.write(one, "a", null);
    assert.equal(outcome(world), null);
  });
});

test("S18 when the log does not reach back the key goes", () => {
  tell(2, (world, [one, two]) => {
    world.cut([one], BOTH);
    world.write(one, "a");
    world.write(two, "b");
    world.floor = world.entries.length;
    assert.equal(outcome(world), null);
  });
});

test("whatever happens, all agree in the end", () => {
  for (let seed = 1; seed <= 300; seed++) {
    const world = new World(4, seed);
    const { next } = world;
    for (let step = 0; step < 80; step++) {
      const node = world.nodes[next(4)];
      const key = KEYS[next(3)];
      const what = next(9);
      if (what === 0) [node.hasCluster, node.hasLog] = [next(2) > 0, next(2) > 0];
      else if (what === 1) world.write(node, key, null);
      else if (what < 4) world.read(node, key);
      else if (what < 6) world.write(node, key);
      else if (what === 6) world.refuse(node, key);
      else world.pass(20);
    }
    world.end(`seed ${seed}`);
  }
});

test("who alone has written has its value in the end, others leave it to the source", () => {
  for (let seed = 1; seed <= 50; seed++) {
    const world = new World(2, seed);
    const [one, other] = world.nodes;
    one.hasCluster = false;
    world.write(one, "a", "alone");
    world.write(one, "b", "mine");
    world.write(other, "b", "theirs");
    assert.equal(world.read(one, "a"), "alone");
    world.end(`seed ${seed}`);
    assert.deepEqual([world.content("a").text, world.content("b").text], ["alone", null]);
  }
});

test("when the write behind one that waits is refused, the key goes: the source has something newer than both", () => {
  for (let seed = 1; seed <= 50; seed++) {
    const world = new World(2, seed);
    const [one] = world.nodes;
    for (const key of ["a", "b"]) world.write(one, key, "old");
    world.end("written");
    one.hasCluster = false;
    world.write(one, "a", "waits");
    for (let refusals = seed % 3; refusals >= 0; refusals--) world.refuse(one, "a");
    world.refuse(one, "b");
    assert.equal(world.read(one, "a"), null);
    world.end(`seed ${seed}`);
    assert.deepEqual([world.content("a").text, world.content("b").text], [null, "old"], "what was never promised stays");
  }
});
