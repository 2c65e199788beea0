// What a cache costs when there are many: what it hears, its proofs, its pause and its hit reports.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster } from "ioredis";
import { declarePrefix } from "../src/hearing.js";
import { SLOTS, tagOf } from "../src/keys.js";
import { Pace } from "../src/pace.js";
import { within } from "../src/within.js";
import { eventually, startCluster, startLine, startNode } from "./cluster.js";
import { PATIENT, become, cacheOver, clientAt, during, heard, heldLoader } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const plain = (t, options) => clientAt(t, node.port, options);

/** A cache whose requests are noted. `edit` may change them on their way. */
async function tapped(t, options, edit = (bytes) => bytes) {
  const sent = [];
  const onRequest = (bytes, far) => {
    sent.push(bytes.toString());
    far.write(edit(bytes));
  };
  const line = await startLine(node.port, { onRequest });
  t.after(line.cut);
  const client = clientAt(t, line.port);
  const count = (command) => sent.join("").split(`\r\n${command}\r\n`).length - 1;
  return { cache: cacheOver(t, client, options), client, line, sent, count };
}

/** Gives how long a count has stood still, as far as the calls have seen. */
function gapOf(count) {
  let last = { count: count(), at: performance.now() };
  return () => {
    if (count() !== last.count) last = { count: count(), at: performance.now() };
    return performance.now() - last.at;
  };
}

/** A cache that follows asks at least twice a second. */
function untilSilent(sent) {
  const gap = gapOf(() => sent.length);
  return eventually(() => gap() > 1_500, "nothing is sent any more");
}

/** How many changes a cache hears of when these keys and then `own` are written. */
async function changesHeard(cache, writer, others, own, prefix = "") {
  await become(cache, own, undefined);
  const { changes } = cache.stats();
  for (const key of [...others, prefix + own]) await writer.set(key, 1);
  await become(cache, own, 1);
  return cache.stats().changes - changes;
}

test("a cache hears only its prefixes, behind the client's keyPrefix", async (t) => {
  const writer = plain(t);
  assert.equal(await changesHeard(cacheOver(t, plain(t, { keyPrefix: "app:" })), writer, ["other"], "a", "app:"), 1);
  const cache = cacheOver(t, plain(t, { keyPrefix: "app:" }), { prefixes: ["in:", Buffer.of(0xff)] });
  assert.equal(await changesHeard(cache, writer, ["in:a", "app:out"], "in:a", "app:"), 1);
  await become(cache, Buffer.of(0xff, 1), undefined);
  for (const value of [2, 3]) {
    await writer.set("app:out", value);
    assert.deepEqual(await cache.read("out"), { value, source: "cluster" });
  }
});

test("prefixes that cannot work are refused", (t) => {
  assert.throws(() => cacheOver(t, plain(t), { prefixes: "in:" }), /must be an array/);
  assert.throws(() => cacheOver(t, plain(t), { prefixes: Array(65).fill("in:") }), /at most 64/);
});

test("it hears the prefixes of its adapters, until the application wants more", async (t) => {
  const writer = plain(t);
  const ways = { read: (cache) => cache.get("own"), write: (cache) => cache.delete("own"), once: (cache) => cache.once("dropped", () => {}), positions: (cache) => cache.positions() };
  declarePrefix({}, "a mock");
  for (const [way, widen] of Object.entries(ways)) {
    const cache = cacheOver(t, plain(t)).removeAllListeners();
    declarePrefix(cache, `${way}:`);
    assert.equal(await changesHeard(cache, writer, ["other"], `${way}:a`), 1, way);
    await widen(cache);
    assert.equal((await cache.read(`${way}:a`)).source, "near");
    await changesHeard(cache, writer, [], `${way}:echo`);
    assert.equal(await changesHeard(cache, writer, ["other"], `${way}:b`), 2, way);
  }
});

test("after a widening it hears a change that the request under way passes over", async (t) => {
  const writer = plain(t);
  const { cache, count } = await tapped(t);
  declarePrefix(cache, "narrow:");
  await become(cache, "narrow:a", undefined);
  const asked = count("xread");
  await eventually(() => count("xread") > asked + 3, "the cache waits for as long as it may");
  await become(cache, "wide", undefined);
  await writer.multi().set("wide", 1).set("narrow:a", 1).exec();
  await become(cache, "wide", 1);
});

test("it hears nothing without room for entries", async (t) => {
  const { cache, count } = await tapped(t, { maxEntries: 0 });
  for (const value of [1, 2, 3]) {
    await cache.set("roomless", value);
    assert.deepEqual(await cache.read("roomless"), { value, source: "cluster" });
  }
  assert.deepEqual([count("xread"), count("invalidations"), cache.stats().entries], [0, 0, 0]);
  const changed = heard(cache, "changed");
  await eventually(() => cache.set("roomless", 4).then(() => changed.includes("roomless")), "a listener hears all the same");
});

test("it notices the end of another's load, whose lease is outside its prefixes", async (t) => {
  const cache = cacheOver(t, plain(t), { prefixes: ["leased:"] });
  await become(cache, "leased:a", undefined);
  const held = heldLoader(undefined);
  const failing = assert.rejects(cacheOver(t, plain(t)).getOrLoad("leased:a", () => held.load().then(assert.fail)));
  await eventually(() => held.calls, "it is being loaded");
  const waiting = cache.getOrLoad("leased:a", async () => 1);
  await cache.get("leased:b");
  held.release();
  assert.equal(await within("the load", waiting, PATIENT.leaseMs / 2), 1);
  await failing;
});

test("a deferred write is made although keys that it does not hear of change all the time", async (t) => {
  const writer = plain(t);
  const { cache, client, line } = await tapped(t, { prefixes: ["deferred"], hardTimeoutMs: 600 });
  await become(cache, "deferred", undefined);
  line.cut();
  await eventually(() => client.status !== "ready", "the client knows of the cut");
  assert.equal(await cache.set("deferred", 1), "later");
  line.lead(node.port);
  await eventually(() => writer.incr("busy").then(() => cache.stats().waiting === 0), "nothing is left", 30_000, 0);
  assert.equal(await writer.get("deferred"), "1");
});

async function servesNoPausedHit(t) {
  const { cache, line, sent } = await tapped(t, { prefixes: ["cut:"], softTimeoutMs: 50, hardTimeoutMs: 300 });
  await become(cache, "cut:a", undefined);
  await untilSilent(sent);
  line.freeze();
  await assert.rejects(cache.get("cut:a"), /has not answered/);
}

async function avoidsClearedToken(t) {
  const { cache, line, sent } = await tapped(t, { prefixes: ["slow"], maxStalenessMs: 1_000, softTimeoutMs: 50, hardTimeoutMs: 300 });
  const scope = cache.scope("slow");
  const other = cacheOver(t, plain(t)).scope("slow");
  const cleared = await other.key("slow:a");
  await eventually(() => scope.readToken(false).then(({ source }) => source === "near", () => false), "the token is kept");
  await untilSilent(sent);
  await other.clear();
  line.freeze();
  const names = [await scope.key("slow:a"), await scope.key("slow:a")];
  assert.notEqual(names[0], cleared);
  assert.equal(names[1], names[0]);
  line.lead(node.port);
  await eventually(async () => (await scope.key("slow:a")) === (await other.key("slow:a")), "it has the present token");
}

describe("a cache that is not used", { concurrency: true }, () => {
  test("sends nothing, and catches up with its next read", async (t) => {
    const writer = plain(t);
    const { cache, client, sent } = await tapped(t, { prefixes: ["idle:"] });
    const keys = ["idle:changed", "idle:same", "idle:ordered"];
    for (const key of keys) await writer.set(key, 1);
    for (const key of keys) await become(cache, key, 1);
    await untilSilent(sent);
    await writer.set("idle:changed", 2);
    const reads = keys.map((key) => cache.read(key));
    await client.set("idle:ordered", 2);
    const [changed, same, ordered] = await Promise.all(reads);
    assert.deepEqual([changed, same, ordered.value], [{ value: 2, source: "cluster" }, { value: 1, source: "near" }, 1]);
    await writer.set("idle:same", 3);
    await become(cache, "idle:same", 3);
    assert.equal(cache.stats().flushes, 0);
  });

  test("serves no hit if it cannot catch up", servesNoPausedHit);

  test("names no key by a token from before the pause while the cluster is slow", avoidsClearedToken);

  test("goes on following for whoever depends on it", async (t) => {
    const held = heldLoader(1);
    t.after(held.release);
    const ways = [
      (cache) => cache.on("changed", () => {}),
      (cache) => cache.read("needed:a", undefined, { staleForMs: 60_000 }),
      (cache) => void cache.getOrLoad("needed:loaded", held.load),
      (cache) => {
        const reading = setInterval(() => cache.get("needed:a").catch(() => {}), 1_000);
        t.after(() => clearInterval(reading));
      },
    ];
    await plain(t).set("needed:a", 1);
    const taps = [];
    for (const depend of [...ways, () => {}]) {
      const tap = await tapped(t, { prefixes: ["needed:"] });
      await become(tap.cache, "needed:a", 1);
      await depend(tap.cache);
      taps.push(tap);
    }
    await untilSilent(taps.pop().sent);
    const asked = taps.map(({ count }) => count("xread"));
    await eventually(() => taps.every(({ count }, at) => count("xread") > asked[at]), "the others ask on");
  });

  test("looks less and less often for writes behind and for new shards", async (t) => {
    const { cache, sent, count } = await tapped(t, { positions: [] });
    await cache.ready();
    cache.writeBehind("nothing").run(assert.fail);
    const looks = gapOf(() => count("hkeys"));
    const surveys = gapOf(() => sent.filter((words) => words.includes("FULL")).length);
    await Promise.all([eventually(() => looks() > 500, "the worker slows down"), eventually(() => surveys() > 2_500, "the surveys slow down")]);
  });

  test("still works with a server that knows no CONFIRM", async (t) => {
    const unknown = (bytes) => Buffer.from(bytes.toString("latin1").replaceAll("REASONS", "UNKNOWN"), "latin1");
    const { cache, sent, count } = await tapped(t, { prefixes: ["earlier:"] }, unknown);
    const errors = heard(cache, "error");
    await become(cache, "earlier:a", undefined);
    await untilSilent(sent);
    for (const value of [1, 2]) await plain(t).set("earlier:a", value).then(() => become(cache, "earlier:a", value));
    assert.deepEqual([errors, count("CONFIRM")], [[], 1]);
  });
});

test("few hits are reported while nothing is evicted", async (t) => {
  const { cache, count } = await tapped(t, { prefixes: ["calm:"] });
  const keys = Array.from({ length: 500 }, (_, n) => `calm:${n}`);
  await plain(t).mset(keys.flatMap((key) => [key, 1]));
  await become(cache, keys[0], 1);
  await cache.getMany(keys);
  const [touches, asked] = [count("touch"), count("xread")];
  await cache.getMany(keys);
  await eventually(() => count("touch") > touches && count("xread") > asked + 1, "some are reported");
  assert.ok(count("touch") - touches <= 16 * (count("xread") - asked + 1));
});

test("concurrent writes of one key leave together", async (t) => {
  const { cache, client, count } = await tapped(t);
  await eventually(() => cache.set("busy", 0).then(() => count("eval") > 1), "a write has a deadline");
  const before = client.commandQueue.length;
  const writes = Array.from({ length: 20 }, (_, n) => cache.set("busy", n));
  assert.ok(client.commandQueue.length - before >= 20);
  await Promise.all(writes);
  assert.equal(await client.get("busy"), "19");
});

test("a lone change is read at once, and a flood in batches", () => {
  const pace = new Pace();
  const delays = Array.from({ length: 102 }, () => pace.take(0));
  assert.deepEqual([delays[99], delays[100], delays[101], pace.take(30), pace.take(5_000)], [0, 10, 20, 0, 0]);
});

test("caches follow twelve shards at one node each, and go on elsewhere when it dies", async (t) => {
  const cluster = await startCluster({ flags: "--cluster-shards 12" });
  t.after(cluster.stop);
  const connect = () => during(t, new Cluster([{ host: "127.0.0.1", port: cluster.port }]));
  const keys = Array.from({ length: 12 }, (_, n) => `key:{${tagOf(Math.floor(((n + 0.5) * SLOTS) / 12))}}`);
  const writer = connect();
  const caches = Array.from({ length: 12 }, () => cacheOver(t, connect()).on("changed", () => {}));
  const allBecome = (value, keys) => Promise.all(caches.flatMap((cache) => keys.map((key) => become(cache, key, value))));
  await allBecome(undefined, keys);

  const nodes = [0, 1, 2].map((n) => clientAt(t, cluster.port + n));
  const blocked = async (node) => Number(/blocked_clients:(\d+)/.exec(await node.info("clients"))[1]);
  const ranges = async (node) => /cmdstat_xrange:calls=(\d+)/.exec(await node.info("commandstats"))?.[1];
  const waiting = await eventually(async () => {
    const before = await Promise.all(nodes.map(ranges));
    await sleep(600);
    const counts = await Promise.all(nodes.map(blocked));
    return counts[0] + counts[1] + counts[2] === caches.length && String(await Promise.all(nodes.map(ranges))) === String(before) && counts;
  }, "each cache waits at one node, and sends no transaction", 60_000);
  assert.ok(Math.max(...waiting) < caches.length, `all are at one node: ${waiting}`);

  await cluster.run("kill", waiting.indexOf(Math.max(...waiting)) + 1);
  await eventually(() => Promise.all(keys.slice(0, 6).map((key) => writer.set(key, 1))).catch(() => false), "the shards have leaders");
  await allBecome(1, keys.slice(0, 6));
  for (const cache of caches) {
    const reads = await Promise.all(keys.slice(6).map((key) => cache.read(key)));
    assert.deepEqual([new Set(reads.map(({ source }) => source)), cache.stats().flushes], [new Set(["near"]), 0]);
  }
});
