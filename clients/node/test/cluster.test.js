// Against real nodes: three of them, and a single one.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify, stripVTControlCharacters } from "node:util";
import calculateSlot from "cluster-key-slot";
import { Redis } from "ioredis";
import { NearCache } from "../src/cache.js";
import { eventually, startCluster, startNode } from "./cluster.js";
import { connect } from "./connect.js";
import { bothDuring, PATIENT } from "./setup.js";

let cluster;

/** A cache of an application of its own, and its client. */
const start = (t, options) => bothDuring(t, connect(cluster.port, options));

/** With a short `hardTimeoutMs` a read may run out of time on a busy machine. Any other failure is one. */
function unlessLate(error) {
  if (!/has not answered|doesn't answer/.test(error.message)) throw error;
  return false;
}

/** Reads a key until it is answered from this process. */
const warm = (cache, key) => eventually(() => cache.read(key).then(({ source }) => source === "near", unlessLate), `${key} is near`);

before(async () => (cluster = await startCluster()));
afterEach(() => cluster.mend());
after(() => cluster.stop());

test("the manual's example prints what the manual shows", async () => {
  const page = readFileSync(new URL("../../../docs/near-cache.md", import.meta.url), "utf8");
  const block = (language) => page.split("```" + language + "\n")[1].split("```")[0];
  assert.match(block("js"), /host: "127.0.0.1", port: 7001/);
  const program = block("js").replace("7001", cluster.port).replace("decodeLoaded: true", `$&, ...${JSON.stringify(PATIENT)}`);
  // Within its own folder, the package can be imported by its name.
  const cwd = new URL("..", import.meta.url);
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "--eval", program], { cwd });
  assert.equal(stripVTControlCharacters(stdout), block("text"));
});

test("a write waits for its quorum where a plain SET is an early fill", async (t) => {
  // Hooks run in order, and this one needs the client.
  t.after(() => all("config", "set", "fill-ack", "quorum", "maxmemory-policy", "noeviction"));
  const { cache, client } = start(t);
  await client.exists("fill");
  const all = (...words) => Promise.all(client.nodes("master").map((node) => node.call(...words)));
  const fills = async () => (await all("info", "stats")).reduce((sum, stats) => sum + Number(/early_fills:(\d+)/.exec(stats)[1]), 0);
  await all("config", "set", "fill-ack", "leader", "maxmemory-policy", "allkeys-lru");
  let count = 0;
  const before = await eventually(() => client.set(`{fill}${count++}`, "1", "PX", 60_000).then(fills), "a plain SET is one");
  await cache.set("{fill}own", 1);
  assert.equal(await fills(), before);
});

test("a value is kept, and goes when anybody changes it", async (t) => {
  const { cache, client } = start(t);
  await cache.set("product:1", { name: "Lamp" });
  assert.deepEqual(await cache.get("product:1"), { name: "Lamp" });
  await warm(cache, "product:1");
  await client.set("product:1", '{"name":"Kettle"}');
  await eventually(async () => (await cache.get("product:1")).name === "Kettle", "the change is seen");
  await client.pexpire("product:1", 50);
  await eventually(async () => (await cache.get("product:1")) === undefined, "its time is over");
  await warm(cache, "product:1");
  await client.set("product:1", "1");
  await eventually(async () => (await cache.get("product:1")) === 1, "it is known to be gone no longer");
});

test("who listens is told what has changed, when the cache knows it", async (t) => {
  const { cache, client } = start(t);
  const [seen, dropped] = [[], []];
  cache.on("dropped", (slots) => dropped.push(...slots));
  await cache.get("told:1");
  const slot = calculateSlot("told:1");
  await eventually(() => dropped.some(([first, last]) => first <= slot && slot <= last), "nothing is known of the time before");
  cache.on("changed", async (key) => key === "told:1" && seen.push(await cache.get(key)));
  await client.set("told:1", "1");
  await eventually(() => seen.includes(1), "the change is told");
});

test("when its client is closed the cache serves what it has, and promises nothing", async (t) => {
  const { cache, client } = start(t, { maxStalenessMs: 300_000 });
  await cache.set("closed", 1);
  await warm(cache, "closed");
  client.disconnect();
  assert.deepEqual(await cache.read("closed"), { value: 1, source: "near" });
  assert.deepEqual(await cache.read("closed:2", async () => 2), { value: 2, source: "loader" });
  await assert.rejects(cache.set("closed", 3));
  await assert.rejects(cache.delete("closed"));
  assert.equal(cache.stats().waiting, 0);
  await client.connect();
  await eventually(async () => (await cache.set("closed", 4).catch(() => {})) === "now", "it goes on with the client");
});

test("one's own writes are read at once", async (t) => {
  const { cache } = start(t);
  for (let n = 0; n < 200; n++) {
    const early = cache.get("own");
    await cache.set("own", n);
    assert.equal(await cache.get("own"), n);
    await early;
  }
  await cache.delete("own");
  assert.equal(await cache.get("own"), undefined);
});

test("50 readers in each of 4 applications cause one load", async (t) => {
  const caches = Array.from({ length: 4 }, () => start(t).cache);
  let loads = 0;
  const load = async () => {
    loads++;
    await sleep(50);
    return "loaded";
  };
  const readers = caches.flatMap((cache) => Array.from({ length: 50 }, () => cache.getOrLoad("popular", load)));
  assert.deepEqual(new Set(await Promise.all(readers)), new Set(["loaded"]));
  assert.equal(loads, 1);
  assert.equal(await caches[0].get("popular"), "loaded");
});

test("that a loader finds nothing is remembered, that it fails is not", async (t) => {
  const { cache } = start(t);
  let loads = 0;
  const load = async () => void loads++;
  assert.equal(await cache.getOrLoad("nothing", load), null);
  assert.equal(await cache.getOrLoad("nothing", load), null);
  assert.equal(loads, 1);
  const fail = () => Promise.reject(new Error("no database"));
  await assert.rejects(cache.getOrLoad("failing", fail), /no database/);
  assert.equal(await cache.getOrLoad("failing", async () => 1), 1);
});

test("who listens is told of each load, and why it has failed", async (t) => {
  const { cache } = start(t);
  const told = [];
  cache.on("loaded", (key, error) => told.push([key, error?.message]));
  await assert.rejects(cache.getOrLoad("told:2", () => Promise.reject(new Error("no database"))));
  await Promise.all([1, 2, 3].map(() => cache.getOrLoad("told:2", async () => 1)));
  await eventually(() => told.length >= 2, "both are told");
  assert.deepEqual(told, [["told:2", "no database"], ["told:2", undefined]]);
});

test("a slow loader doesn't put an old value back", async (t) => {
  const { cache } = start(t);
  const other = start(t).cache;
  let isLoading = false;
  const slow = cache.getOrLoad("price", async () => {
    isLoading = true;
    await sleep(100);
    return "old";
  });
  await eventually(() => isLoading, "the loader runs");
  await other.delete("price"); // after the database was changed
  assert.equal(await slow, "old");
  assert.equal(await other.get("price"), undefined);
  assert.equal(await cache.getOrLoad("price", async () => "new"), "new");
});

test("whoever changes a key while it is loaded, nothing old comes back", async (t) => {
  const { cache, client } = start(t);
  const changes = {
    deleted: (key) => client.del(key),
    "written and expired": async (key) => {
      await client.set(key, "1", "PX", 1);
      await sleep(20);
    },
  };
  for (const [name, change] of Object.entries(changes)) {
    const load = async () => {
      await change(name);
      return "old";
    };
    assert.equal(await cache.getOrLoad(name, load), "old");
    assert.equal(await client.get(name), null);
  }
  await client.set("foreign", "not JSON");
  assert.equal(await cache.getOrLoad("foreign", async () => "new"), "new");
  assert.equal(await client.get("foreign"), '"new"');
});

test("a last value stands in for a loader that fails, unless it was deleted", async (t) => {
  const { cache, client } = start(t, { staleForMs: 60_000 });
  await cache.set("lasting", 1);
  await warm(cache, "lasting");
  await cache.set("lasting", 1, { ttlMs: 2_000 });
  await eventually(async () => (await cache.get("lasting")) === undefined, "it has expired");
  const fail = () => Promise.reject(new Error("no database"));
  assert.deepEqual(await cache.read("lasting", fail), { value: 1, source: "stale" });
  await cache.set("lasting", 2);
  await warm(cache, "lasting");
  await client.del("lasting");
  await eventually(async () => (await cache.get("lasting")) === undefined, "it is gone");
  await assert.rejects(cache.read("lasting", fail), /no database/);
});

test("a single node will do", async () => {
  const node = await startNode();
  const [client, writer] = [new Redis(node.port), new Redis(node.port)];
  for (const each of [client, writer]) each.on("error", () => {});
  const cache = new NearCache(client);
  for (let n = 0; n < 100; n++) {
    const read = cache.get("a"); // also while the log is about to be followed
    await writer.set("a", n);
    await read;
  }
  await eventually(async () => (await cache.get("a")) === 99, "the last value is seen");
  await warm(cache, "a");
  cache.close();
  for (const each of [client, writer]) each.disconnect();
  await node.stop();
});

test("what can't be written is written later, or left to the source", async (t) => {
  const { cache, client } = start(t, { maxStalenessMs: 300, staleForMs: 60_000, hardTimeoutMs: 500 });
  const other = start(t, { maxStalenessMs: 300, staleForMs: 60_000, hardTimeoutMs: 500 }).cache;
  for (const key of ["kept", "gone", "both"]) {
    await client.set(key, '"first"'); // which may take longer than the caches wait
    await warm(cache, key);
    await warm(other, key);
  }
  for (const node of [1, 2, 3]) await cluster.run("pause", node);
  const told = [];
  cache.on("breaker", (_, isOpen) => told.push(isOpen)).on("ended", (key) => told.push(key));
  assert.equal(await cache.set("kept", "lost"), "later");
  assert.equal(await cache.set("kept", "second"), "later");
  assert.equal(await cache.delete("gone"), "later");
  assert.deepEqual([await cache.set("both", "one"), await other.set("both", "two")], ["later", "later"]);
  assert.deepEqual(await cache.read("kept"), { value: "second", source: "stale" }, "one reads one's own");
  assert.equal(await cache.getOrLoad("gone", async () => "loaded"), "loaded");
  assert.deepEqual([cache.stats().waiting, other.stats().waiting], [3, 1]);
  for (const node of [1, 2, 3]) await cluster.run("resume", node);
  await eventually(() => cache.stats().waiting + other.stats().waiting === 0, "nothing is left", 30_000);
  assert.equal(told[0], true, "a shard doesn't answer");
  for (const key of ["kept", "gone", "both", false]) assert.ok(told.includes(key), `${key} is told`);
  for (const each of [cache, other]) {
    await eventually(() => each.get("gone").then((value) => value === undefined, unlessLate), "it is removed");
    // The first write may have arrived after all: then only the source knows.
    await eventually(async () => (await each.getOrLoad("kept", async () => "second")) === "second", "the last value is read");
    assert.equal(await each.getOrLoad("both", async () => "newest"), "newest");
  }
});

test("a node that hangs for good keeps nothing back", async (t) => {
  const { cache } = start(t, { hardTimeoutMs: 1_000 });
  const keys = Array.from({ length: 12 }, (_, n) => `hanging:${n}`);
  for (const key of keys) await cache.set(key, 1);
  await cluster.allLead();
  await cluster.run("pause", 2);
  const sent = await Promise.all(keys.map((key) => cache.set(key, 2)));
  assert.ok(sent.includes("later"), "it has led some");
  await eventually(() => cache.stats().waiting === 0, "whoever leads them now has them", 30_000);
  for (const key of keys) assert.equal(await cache.getOrLoad(key, async () => 2), 2);
  await cluster.run("resume", 2);
});

test("a value that the cluster has no room for takes the old one with it", async (t) => {
  const { cache, client } = start(t, { hardTimeoutMs: 1_000 });
  await cache.set("full", "old");
  await warm(cache, "full");
  await cluster.limit(1);
  for (const node of [1, 2, 3]) await cluster.run("pause", node);
  assert.equal(await cache.set("full", "new"), "later");
  for (const node of [1, 2, 3]) await cluster.run("resume", node);
  await eventually(() => cache.stats().waiting === 0, "nothing is left", 30_000);
  assert.equal(await client.get("full"), null);
  await cluster.limit(0);
});

/** The cluster doesn't get what this method of the client sends until `restore()`. */
function lose(client, method) {
  client[method] = () => Promise.reject(new Error("nothing was sent"));
  return () => delete client[method];
}

test("when the write behind one that waits is refused, the old value goes too", async (t) => {
  const { cache, client } = start(t);
  lose(client, "eval"); // so writes are fenced by versions
  await cache.set("refused", "old");
  await warm(cache, "refused"); // so that the log of its shard is known
  await cluster.limit(1);
  const restore = lose(client, "call");
  const sent = cache.set("refused", "second");
  restore();
  await assert.rejects(cache.set("refused", "third"), /OOM/);
  assert.equal(await sent, "later");
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await client.get("refused"), null);
  await cluster.limit(0);
});

test("a removal that arrives when nobody waits for it any more leaves what is newer", async (t) => {
  const { cache, client } = start(t, { hardTimeoutMs: 2_000 });
  lose(client, "eval");
  await cache.set("late", "old");
  await warm(cache, "late");
  const held = [];
  let sent;
  const { sendCommand } = client;
  client.sendCommand = (command, ...rest) => {
    const send = () => sendCommand.call(client, command, ...rest);
    return command.name === "delex" ? (sent = new Promise((resolve) => held.push(resolve)).then(send)) : send();
  };
  const restore = lose(client, "call");
  assert.equal(await cache.delete("late"), "later");
  restore();
  await eventually(() => held.length, "the removal is on its way");
  client.sendCommand = sendCommand;
  assert.equal(await cache.set("late", "new"), "now");
  for (const release of held) release();
  await sent;
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await client.get("late"), '"new"');
});

test("S16 after a node is killed only what has changed is read again", async (t) => {
  const { cache, client } = start(t, { maxStalenessMs: 60_000 }); // however long it takes to find the new leader
  const keys = Array.from({ length: 300 }, (_, n) => `kept:${n}`);
  await Promise.all(keys.map((key) => client.set(key, "1")));
  for (const key of keys) await warm(cache, key);
  await cluster.allLead();
  const before = cache.stats();
  await cluster.run("kill", 2);
  const changed = keys.slice(0, 20);
  await Promise.all(changed.map((key) => client.set(key, "2")));
  for (const key of changed) await eventually(async () => (await cache.get(key)) === 2, `the change of ${key} is seen`);
  const sources = await Promise.all(keys.map(async (key) => (await cache.read(key)).source));
  assert.deepEqual(new Set(sources), new Set(["near"]));
  const { cluster: reads, flushes } = cache.stats();
  assert.deepEqual({ reads: reads - before.cluster, flushes }, { reads: changed.length, flushes: 0 });
});

test("while the cluster is away the last values are served at once", async (t) => {
  const { cache } = start(t, { maxStalenessMs: 300, staleForMs: 60_000, softTimeoutMs: 1_000, hardTimeoutMs: 1_000 });
  await cache.set("lasting", 1);
  await warm(cache, "lasting");
  for (const node of [1, 3]) await cluster.run("kill", node);
  await eventually(async () => (await cache.read("lasting")).source === "stale", "it is said to be stale");
  const began = performance.now();
  assert.deepEqual(await cache.read("lasting"), { value: 1, source: "stale" });
  assert.ok(performance.now() - began < 1_000, "without waiting");
  assert.equal(await cache.getOrLoad("never:seen", async () => "from the database"), "from the database");
  const next = performance.now();
  for (let n = 0; n < 20; n++) await cache.getOrLoad(`never:seen:${n}`, async () => n);
  assert.ok(performance.now() - next < 10_000, "one that has failed is not waited for again and again");
});
