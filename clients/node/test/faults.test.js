// The scenarios that need real nodes. Those of a line that fails have a single one; the others have a cluster that lets nobody
// in without a name and a password, and speak TLS with it.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import calculateSlot from "cluster-key-slot";
import { Cluster, Redis } from "ioredis";
import { eventually, startCluster, startLine, startNode } from "./cluster.js";
import { defaultCacheOver, during } from "./setup.js";

const KEYS = Array.from({ length: 40 }, (_, n) => `key:${n}`);
const LOGIN = { username: "shop", password: "secret" };
/** It may run scripts too. */
const ADMIN = { username: "admin", password: "another" };
const LONG_MS = 30_000;
/** For those who count reads: a slow machine is to send none past the cache. */
const PATIENT = { maxStalenessMs: 10 * LONG_MS };
/** For those who wait for the bound. A read past it is `stale`, and doesn't wait for the cluster. */
const STRICT = { maxStalenessMs: 500, staleForMs: 10 * LONG_MS };

let cluster;

before(async () => {
  cluster = await startCluster({ speaksTls: true });
  const admin = new Redis(cluster.port);
  await admin.acl("SETUSER", LOGIN.username, "on", `>${LOGIN.password}`, "~*", "+@all", "-@scripting");
  await admin.acl("SETUSER", ADMIN.username, "on", `>${ADMIN.password}`, "~*", "&*", "+@all");
  await admin.acl("SETUSER", "default", "off");
  admin.disconnect();
});
afterEach(() => cluster.mend());
after(() => cluster.stop());

const cacheOver = (t, client, options) => defaultCacheOver(t, during(t, client), options);

function inCluster(t, options, login = LOGIN) {
  const client = new Cluster([{ host: "127.0.0.1", port: cluster.securePort }], { redisOptions: { ...login, tls: cluster.tls } });
  return { client, cache: cacheOver(t, client, options) };
}

async function single(t) {
  const node = await startNode();
  t.after(node.stop);
  return { node, writer: during(t, new Redis(node.port)) };
}

/** A cache that has all `KEYS`, behind a line to a node, and a writer that needs no line. */
async function behindLine(t, options, clientOptions) {
  const { node, writer } = await single(t);
  await write(writer, KEYS, 1);
  const line = await startLine(node.port);
  t.after(line.cut);
  const client = new Redis(line.port, clientOptions);
  const cache = cacheOver(t, client, options);
  await become(cache, KEYS, 1);
  return { node, writer, line, client, cache };
}

const write = (client, keys, value) => Promise.all(keys.map((key) => client.set(key, value)));

/** Until the keys have this value, from this process. */
async function become(cache, keys, expected) {
  const has = (key) => cache.read(key).then(({ value, source }) => value === expected && source === "near", () => false);
  for (const key of keys) await eventually(() => has(key), `${key} is ${expected}`, LONG_MS);
}

/** Those of the keys that are not served from this process. */
async function readAgain(cache, keys) {
  const reads = await Promise.all(keys.map((key) => cache.read(key)));
  return keys.filter((_, n) => reads[n].source !== "near");
}

test("S10 after a cut exactly what has changed is read again", async (t) => {
  const { node, writer, line, cache } = await behindLine(t, PATIENT);
  const changed = KEYS.slice(0, 5);
  line.cut();
  await write(writer, changed, 2);
  line.lead(node.port);
  await eventually(() => cache.stats().changes >= changed.length, "it catches up", LONG_MS);
  assert.deepEqual(await readAgain(cache, KEYS), changed);
  await become(cache, changed, 2);
});

test("S18 what the log does not reach back to is dropped", async (t) => {
  const { node, writer, line, cache } = await behindLine(t, PATIENT);
  line.cut();
  await writer.config("SET", "invalidation-window-bytes", 1_000);
  await write(writer, KEYS, 2);
  await write(writer, Array.from({ length: 1_000 }, (_, n) => `${n}`.padEnd(500, "x")), 2);
  line.lead(node.port);
  await become(cache, KEYS, 2);
  assert.ok(cache.stats().flushes > 0);
});

test("S19 S21 connections that say nothing are left, and nothing is dropped for it", async (t) => {
  // The application's own connection is the application's affair.
  const { writer, line, cache } = await behindLine(t, STRICT, { socketTimeout: 2_500 });
  line.hush();
  const [changed, ...others] = KEYS;
  await writer.set(changed, 2);
  const bound = performance.now() + STRICT.maxStalenessMs;
  await eventually(() => performance.now() > bound, "the bound has passed");
  assert.notDeepEqual(await cache.read(changed), { value: 1, source: "near" });
  await become(cache, [changed], 2);
  await become(cache, others, 1);
  assert.deepEqual([cache.stats().changes, cache.stats().flushes], [1, 0]);
});

test("S22 another history ends all entries of the old one", async (t) => {
  const { line, cache } = await behindLine(t, PATIENT);
  const other = await single(t);
  await write(other.writer, KEYS, 2);
  line.lead(other.node.port);
  await become(cache, KEYS, 2);
});

test("S24 a tag that is removed by who is cut off goes for all, and so does a scope", async (t) => {
  const { node, line, client, cache } = await behindLine(t, PATIENT, { enableOfflineQueue: false });
  const shop = cacheOver(t, new Redis(node.port), PATIENT).scope("shop");
  const [a, b] = [() => shop.tagged("a", ["red", "sale"]), () => shop.tagged("b", ["red"])];
  const first = { a: await a(), b: await b() };
  assert.equal(await cache.scope("shop").tagged("a", ["sale", "red", "sale"]), first.a, "in any order");
  line.cut();
  await eventually(() => client.status !== "ready", "the client knows of the cut");
  assert.equal(await cache.scope("shop").removeByTag("sale"), "later");
  line.lead(node.port);
  await eventually(async () => (await a()) !== first.a, "what has the tag goes", LONG_MS);
  assert.equal(await b(), first.b);
  await cache.scope("shop").clear();
  await eventually(async () => (await b()) !== first.b, "all goes", LONG_MS);
});

test("who is cut off still knows the names in a scope, and what it deletes there goes", async (t) => {
  const { node, line, cache } = await behindLine(t, { maxStalenessMs: 500 }, { enableOfflineQueue: false });
  const [shop, direct] = [cache.scope("shop"), during(t, new Redis(node.port))];
  const name = await shop.key("a");
  await direct.set(name, 1);
  await become(cache, ["shop"], name.slice("a@".length));
  line.cut();
  await eventually(() => cache.get("shop").then(() => false, () => true), "the bound has passed", LONG_MS);
  assert.equal(await shop.key("a"), name);
  assert.equal(await cache.delete(name), "later");
  line.lead(node.port);
  await eventually(async () => (await direct.exists(name)) === 0, "the key goes", LONG_MS);
});

test("a cache has its client's user, password and certificates on every connection", async (t) => {
  const { cache, client } = inCluster(t, PATIENT);
  for (const value of [1, 2]) {
    await write(client, KEYS, value);
    await become(cache, KEYS, value);
  }
  const { tls, securePort } = cluster;
  for (const wrong of [{ tls }, { ...LOGIN, password: "wrong", tls }, LOGIN, { ...LOGIN, tls: { ca: tls.ca } }]) {
    const stranger = new Cluster([{ host: "127.0.0.1", port: securePort }], { redisOptions: wrong, clusterRetryStrategy: () => null });
    await assert.rejects(cacheOver(t, stranger).get(KEYS[0]));
  }
});

test("what a user loads who may not run scripts is kept", async (t) => {
  const { cache, client } = inCluster(t, PATIENT);
  await assert.rejects(client.eval("return 1", 1, "loaded"), /NOPERM/);
  assert.equal(await cache.getOrLoad("loaded", async () => 1), 1);
  assert.equal(await client.get("loaded"), "1");
});

test("S12 S23 whoever changes a key and however, it is noticed", async (t) => {
  const { cache, client } = inCluster(t, PATIENT, ADMIN);
  const keys = ["{a}count", "{a}text", "{a}from", "{a}short"];
  await write(client, keys, 1);
  await become(cache, keys, 1);
  await become(cache, ["{a}to"], undefined);
  await client.incr("{a}count");
  await client.eval("return redis.call('append', KEYS[1], 2)", 1, "{a}text");
  await client.rename("{a}from", "{a}to");
  await client.pexpire("{a}short", 20);
  const expected = { "{a}count": 2, "{a}text": 12, "{a}from": undefined, "{a}to": 1, "{a}short": undefined };
  for (const [key, value] of Object.entries(expected)) await become(cache, [key], value);
  await Promise.all(client.nodes("master").map((node) => node.flushall()));
  await become(cache, Object.keys(expected), undefined);
});

test("S17 of slots that move there and back only their keys are read again", async (t) => {
  const { cache, client } = inCluster(t, PATIENT);
  const last = 2_999;
  const moved = KEYS.filter((key) => calculateSlot(key) <= last);
  const others = KEYS.filter((key) => !moved.includes(key));
  await write(client, KEYS, 1);
  await become(cache, [...moved, ...others], 1); // so the first log is followed by a slot that moves
  // Asked each time: on a busy machine leaders change.
  const leaders = async (...slots) => {
    const ranges = await client.cluster("SLOTS");
    return slots.map((slot) => ranges.find(([first, last]) => first <= slot && slot <= last)[2]).map(([, port, id]) => ({ port, id }));
  };
  for (const [beside, value] of [[8_000, 2], [last + 1, 3]]) {
    const move = async () => {
      const [from, to] = await leaders(0, beside);
      const node = client.nodes().find(({ options }) => options.port === from.port);
      return from.id !== to.id && node.cluster("MIGRATESLOTS", "SLOTSRANGE", 0, last, "NODE", to.id);
    };
    await eventually(() => move().catch(() => client.refreshSlotsCache()), "the move begins", LONG_MS);
    await eventually(() => leaders(0, beside).then(([from, to]) => from.id === to.id), "the slots have moved", LONG_MS);
    await write(client, moved, value);
    await become(cache, moved, value);
    assert.deepEqual(await readAgain(cache, others), []);
  }
});

test("S20 a node without a quorum vouches for nothing", async (t) => {
  const { cache, client } = inCluster(t, STRICT);
  await write(client, KEYS, 1);
  await become(cache, KEYS, 1);
  for (const node of [2, 3]) await cluster.run("pause", node);
  await eventually(async () => (await readAgain(cache, KEYS)).length === KEYS.length, "nothing is vouched for");
  for (const node of [2, 3]) await cluster.run("resume", node);
  await become(cache, KEYS, 1);
  assert.equal(cache.stats().flushes, 0);
});
