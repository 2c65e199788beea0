// An outage piles nothing up: requests fail at once, leave nothing in the client, and are not sent later.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, before, describe, test } from "node:test";
import { setImmediate as turn, setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Cluster } from "ioredis";
import { Breaker } from "../src/breaker.js";
import { slotOf } from "../src/keys.js";
import { transact } from "../src/position.js";
import { Transport, UnsentError } from "../src/transport.js";
import { eventually, startCluster, startLine, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, during, heard, heldLoader } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const SHORT = { hardTimeoutMs: 1_200 };
/** The cache knows the shard of every slot before it serves. */
const FOLLOWS_ALL = { positions: [] };
const keysOf = (name, length) => Array.from({ length }, (_, n) => `${name}:${n}`);

/** What a call gives without waiting for a timer or a socket. */
const atOnce = (call) => Promise.race([call.catch(() => "failed"), turn("waits")]);
const isDown = async (cache, key) => (await atOnce(cache.get(key))) === "failed";

function transportOver(t, client, timeoutMs) {
  const transport = new Transport(client, timeoutMs);
  t.after(() => transport.close());
  return (key, ask, options) => transport.send(key, new Breaker(), ask, options);
}

test("a shard is down after unbroken silence, not after single failures", () => {
  const breaker = new Breaker();
  for (const at of [0, 10_000, 20_000]) breaker.unanswered(at, at + 500, 1_000);
  assert.deepEqual([breaker.isOpen, breaker.isDown], [true, false]);
  breaker.answered(24_500);
  breaker.unanswered(20_000, 25_000, 1_000);
  assert.equal(breaker.isDown, false, "it has answered another request meanwhile");
  breaker.unanswered(25_100, 25_600, 1_000);
  assert.deepEqual([breaker.isDown, breaker.admits(60_000)], [true, false]);
});

describe("one node", { concurrency: true }, () => {
  for (const fault of ["cut", "freeze"]) {
    test(`after a ${fault} every call ends at once, and the client holds nothing of them`, async (t) => {
      const { cache, client, line, mend } = await behindLine(t, node.port, { ...SHORT, ...FOLLOWS_ALL }, { maxRetriesPerRequest: null });
      await become(cache, fault, undefined);
      line[fault]();
      await Promise.allSettled(keysOf(fault, 100).map((key) => cache.get(key)));
      await eventually(() => isDown(cache, `${fault}:a`), "reads fail at once");
      const calls = [
        cache.getMany(keysOf(fault, 100)),
        cache.getOrLoad(`${fault}:b`, async () => "loaded"),
        cache.scope(`${fault}:scope`).key("c").then(() => "named"),
        cache.set(`${fault}:d`, 1),
        cache.delete(`${fault}:e`),
        cache.writeBehind(fault).set("g", 1),
      ];
      assert.deepEqual(await Promise.all(calls.map(atOnce)), ["failed", "loaded", "named", "later", "later", "failed"]);
      const held = () => [client.offlineQueue, client.commandQueue, client.prevCommandQueue].flatMap((queue) => queue?.toArray() ?? []);
      await eventually(() => !held().some(({ command }) => command.name === "get"), "the reads are freed");
      mend();
      await become(cache, `${fault}:d`, 1);
    });

    test(`requests that have failed in a ${fault} are not sent later, and the application's are`, async (t) => {
      const { client, line, cut, mend } = await behindLine(t, node.port, {}, { maxRetriesPerRequest: null });
      const [send, key] = [transportOver(t, client, 50), `counter:${fault}`];
      await client.ping();
      await (fault === "cut" ? cut() : line.freeze());
      const requests = [send(key, (to) => to.incr(key)), send(key, (to) => transact(to, ["incr", key]))];
      const own = client.incrby(key, 100);
      for (const { reason } of await Promise.allSettled(requests)) assert.equal(reason instanceof UnsentError, fault === "cut");
      mend();
      assert.deepEqual([await own, await client.get(key)], [100, "100"]);
    });
  }

  test("writeThrough, a scope and a worker outlast an outage", async (t) => {
    const { cache, line, mend } = await behindLine(t, node.port, { ...SHORT, ...FOLLOWS_ALL });
    const [other, scope, behind, source] = [clientAt(t, node.port), cache.scope("lasting"), cache.writeBehind("lasting"), new Map()];
    await other.set("through", '"old"');
    await become(cache, "through", "old");
    const before = await scope.key("a");
    await eventually(() => behind.set("queued", 1).then(() => true, () => false), "it is queued");
    line.freeze();
    behind.run(async (portion) => portion.forEach((value, key) => source.set(key, value)));
    await eventually(() => isDown(cache, "lasting:a"), "reads fail at once");
    assert.equal(await atOnce(cache.writeThrough("through", "new", async () => source.set("through", "new"))), "later");
    assert.equal(await cache.get("through"), undefined);
    assert.equal(await atOnce(scope.clear()), "later");
    assert.notEqual(await scope.key("a"), before);
    mend();
    await eventually(() => source.has("queued") && cache.stats().waiting === 0, "all is written");
    assert.deepEqual([source.get("through"), await other.get("through")], ["new", null]);
    const elsewhere = cacheOver(t, other).scope("lasting");
    await eventually(async () => (await elsewhere.key("a")) === (await scope.key("a")), "both have one token");
    assert.notEqual(await scope.key("a"), before);
  });
});

describe("connections", { concurrency: true }, () => {
  test("requests go around a connection that cancelled ones block", async (t) => {
    const { cache, client, line } = await behindLine(t, node.port, SHORT);
    await become(cache, "around", undefined);
    const { stream } = client;
    line.hush();
    await assert.rejects(cache.get("around:lost"));
    await become(cache, "around:next", undefined);
    assert.equal(stream.destroyed, false, "the application's connection is left alone");
  });

  test("a request that is to be sent once is not repeated on the next connection", async (t) => {
    const { client, line, mend } = await behindLine(t, node.port);
    const send = transportOver(t, client, 30_000);
    await client.ping();
    line.hush();
    const once = [(to) => to.incr("once"), (to) => transact(to, ["incr", "once"])].map((ask) => send("once", ask, { once: true }));
    const repeated = send("once", (to) => to.incrby("once", 100));
    mend();
    await Promise.all(once.map((request) => assert.rejects(request, /connection broke/)));
    assert.equal(await repeated, 100);
  });

  test("a cache that is closed in an outage lets its process end", async (t) => {
    const line = await startLine(undefined);
    t.after(line.cut);
    const program = `
      import { Cluster, Redis } from "ioredis";
      import { NearCache } from "./src/cache.js";
      const options = { lazyConnect: true, keyPrefix: "own:", disconnectTimeout: 0 };
      for (const port of [${line.port}, ${node.port}]) for (const ms of [0, 5, 20, 150, 1500]) {
        for (const client of [new Redis(port, options), new Cluster([port], { lazyConnect: true, redisOptions: options })]) {
          const cache = new NearCache(client, { hardTimeoutMs: 1100 }).on("error", () => {});
          Promise.allSettled([cache.getOrLoad("a", async () => 1), cache.set("b", 1)]);
          setTimeout(() => cache.close(), ms);
        }
      }`;
    const run = promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], { cwd: new URL("..", import.meta.url), timeout: 30_000 });
    await assert.doesNotReject(run);
  });
});

describe("values", { concurrency: true }, () => {
  test("a short outage opens the breaker and fails no read", async (t) => {
    const { cache, cut, mend } = await behindLine(t, node.port, { maxStalenessMs: 300, staleForMs: 60_000, softTimeoutMs: 20, hardTimeoutMs: 30_000 }, { maxRetriesPerRequest: null });
    await cache.set("short", 1);
    await become(cache, "short", 1);
    await cut();
    await eventually(async () => (await cache.read("short")).source === "stale", "the soft timeout has passed");
    const reads = cache.getMany(keysOf("short", 20));
    await sleep(500).then(mend);
    assert.deepEqual(await reads, Array(20).fill(undefined));
  });

  test("what is loaded in an outage is loaded once, and stored unless the key has changed", async (t) => {
    const writer = clientAt(t, node.port);
    const { cache, cut, mend } = await behindLine(t, node.port, FOLLOWS_ALL, { enableOfflineQueue: false });
    const keys = ["kept", "changed", "removed", "present"];
    await writer.set("present", '"theirs"');
    await become(cache, "followed", undefined);
    await cut();
    const loaded = heard(cache, "loaded");
    for (let round = 0; round < 50; round++) for (const key of keys) assert.equal(await cache.getOrLoad(key, async () => "ours"), "ours");
    assert.equal(await cache.get("kept"), "ours");
    await turn();
    assert.deepEqual(loaded, keys);
    const scope = cache.scope("made-up");
    assert.equal(await scope.key("a"), await scope.key("a"));
    await writer.multi().set("changed", '"theirs"').del("removed").exec();
    mend();
    await eventually(() => cache.stats().waiting === 0, "nothing is left");
    assert.deepEqual(await writer.mget(...keys, "made-up"), ['"ours"', '"theirs"', null, '"theirs"', null]);
    assert.deepEqual(await cache.getMany(keys), ["ours", "theirs", undefined, "theirs"]);
  });

  test("it is not served beyond the staleness bound, nor after an own write", async (t) => {
    const { cache, cut } = await behindLine(t, node.port, { maxStalenessMs: 50 }, { enableOfflineQueue: false });
    await cut();
    await cache.getOrLoad("aged", async () => "old");
    await sleep(60);
    const lenient = { staleForMs: 60_000 };
    assert.deepEqual(await cache.read("aged", async () => "new", lenient), { value: "old", source: "stale" });
    assert.equal(await cache.getOrLoad("aged", async () => "new"), "new");
    const old = heldLoader("old");
    const first = cache.getOrLoad("crossed", old.load);
    await eventually(() => old.calls, "it is being loaded");
    await cache.delete("crossed").then(old.release);
    await first;
    for (const value of ["new", "needless"]) assert.equal(await cache.getOrLoad("crossed", async () => value, lenient), "new");
  });
});

describe("a cluster", { concurrency: true }, () => {
  const at = (port) => ({ host: "127.0.0.1", port });

  // Before version 7 the map names no follower, so only the startup nodes are left to ask.
  for (const { version, known } of [{ version: 6, known: 1 }, { known: 3 }]) {
    test(`when the leader hangs, a client whose slot map has ${known} node(s) finds the next one`, async (t) => {
      const cluster = await startCluster({ shards: 1, version });
      t.after(() => cluster.mend().then(cluster.stop));
      const client = during(t, new Cluster([0, 1, 2].map((n) => at(cluster.port + n))));
      const cache = cacheOver(t, client, { ...SHORT, maxStalenessMs: 1_000 });
      await client.set("k", 1);
      await become(cache, "k", 1);
      assert.equal(client.nodes().length, known);
      await cluster.run("pause", client.nodes("master")[0].options.port - cluster.port + 1);
      await eventually(async () => (await cache.set("k", 2)) === "now", "writes arrive");
      await become(cache, "k", 2);
    });
  }

  test("a shard that cannot be reached fails at once, and the others serve", async (t) => {
    const cluster = await startCluster();
    t.after(cluster.stop);
    const line = await startLine(cluster.port + 1);
    t.after(line.cut);
    const client = during(t, new Cluster([at(cluster.port)], { natMap: { [`127.0.0.1:${cluster.port + 1}`]: at(line.port) } }));
    const cache = cacheOver(t, client, SHORT);
    const tags = ["{a}", "{b}", "{c}"];
    for (const tag of tags) await become(cache, tag, undefined);
    const lost = await eventually(() => tags.find((tag) => client.slots[slotOf(tag)][0].endsWith(`:${line.port}`)), "it leads a shard");
    line.cut();
    const write = transportOver(t, client, 50)(lost, (to) => to.set(`${lost}late`, 1));
    await assert.rejects(write);
    await eventually(() => isDown(cache, `${lost}x`), "its reads fail at once");
    for (const tag of tags.filter((tag) => tag !== lost)) await become(cache, `${tag}x`, undefined);
    line.lead(cluster.port + 1);
    await become(cache, `${lost}late`, undefined);
  });
});
