// The adapters on one real node, with two caches that stand for two processes: the store under the real Keyv and cache-manager, and the
// handlers called as Next.js calls them. tests/clients/frameworks runs them in Next.js and NestJS.
import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { createCache } from "cache-manager";
import { Redis } from "ioredis";
import { Keyv } from "keyv";
import { NearCache } from "slotcast-near-cache";
import { KeyvSlotcast } from "slotcast-near-cache/keyv";
import { createHandlers } from "slotcast-near-cache/next";
import { Entries } from "../src/next_entries.js";
import { eventually, startNode } from "./cluster.js";

const PATIENT_MS = 30_000; // the machine may be busy
const builds = mkdtempSync(join(tmpdir(), "slotcast-next-"));
let node, client, caches;

before(async () => {
  node = await startNode();
  client = new Redis(node.port).on("error", () => {}); // until the node listens
  await client.ping();
  caches = [0, 1].map(() => new NearCache(client, { softTimeoutMs: PATIENT_MS }));
});
after(async () => {
  caches.forEach((cache) => cache.close());
  client.disconnect();
  await node.stop();
  rmSync(builds, { recursive: true });
});

const keyvs = (namespace) => caches.map((cache) => new Keyv({ store: new KeyvSlotcast(cache), namespace, throwOnErrors: true }));

test("Keyv serves values from the process, and sees another's writes and deletes", async () => {
  const [one, other] = keyvs("values");
  const value = { bytes: Buffer.from([0, 255]), none: null };
  assert.equal(await one.set("a", value), true);
  assert.deepEqual(await other.get("a"), value);
  await eventually(async () => {
    const { cluster } = caches[1].stats();
    return (await other.has("a")) && caches[1].stats().cluster === cluster;
  }, "a read needs no request");
  await one.set("a", false);
  await eventually(async () => (await other.get("a")) === false, "the write arrives");
  assert.deepEqual([await one.delete("a"), await one.delete("a")], [true, false]);
  await eventually(async () => !(await other.has("a")), "the delete arrives");

  assert.deepEqual(await one.setMany([{ key: "b", value: 0 }, { key: "c", value: "" }]), [true, true]);
  assert.deepEqual(await one.getMany(["c", "a", "b"]), ["", undefined, 0]);
  assert.equal(await one.deleteMany(["b"]), true);
  assert.deepEqual(await one.hasMany(["b", "c"]), [false, true]);
});

test("Keyv's times to live reach the cluster", async () => {
  const [keyv] = keyvs("lives");
  const life = async (ttl) => (await keyv.set("a", 1, ttl)) && client.pttl("keyv:lives:lives:a");
  assert.equal(Math.ceil((await life(3_599_999.5)) / 3_600_000), 1);
  for (const ttl of [undefined, 0, Infinity]) assert.equal(Math.round((await life(ttl)) / 86_400_000), 365);
  assert.equal(await life(-1), -2);
});

test("Keyv's clear empties one namespace in all processes", async () => {
  const [[one, other], [nested]] = [keyvs("shop"), keyvs("shop:shop:a")];
  await Promise.all([one.set("a", 1), nested.set("a", 2)]);
  assert.equal(await other.get("a"), 1);
  await one.clear();
  assert.deepEqual([await one.get("a"), await nested.get("a")], [undefined, 2]);
  await eventually(async () => !(await other.has("a")), "the clear arrives");
  await other.set("a", 3);
  await eventually(async () => (await one.get("a")) === 3, "the namespace is in use again");
});

test("cache-manager loads once for two processes, and again after del", async () => {
  const [one, other] = keyvs("manager").map((keyv) => createCache({ stores: [keyv], ttl: 600_000 }));
  let loads = 0;
  const load = async () => ++loads;
  assert.deepEqual([await one.wrap("a", load), await other.wrap("a", load)], [1, 1]);
  await one.del("a");
  await eventually(async () => (await other.wrap("a", load)) === 2, "it is loaded again");
});

/** A server process of Next.js: `request()` gives the handler of a new request. */
function server(cache, name, build = "first", options = {}) {
  mkdirSync(join(builds, build), { recursive: true });
  writeFileSync(join(builds, build, "BUILD_ID"), build);
  const { CacheHandler, useCacheHandler } = createHandlers(cache, { name, timeoutMs: PATIENT_MS, onError: assert.ifError, ...options });
  return { request: () => new CacheHandler({ serverDistDir: join(builds, build, "server") }), functions: useCacheHandler };
}

const PAGE = { kind: "APP_PAGE" };
const page = (tags) => ({ ...PAGE, html: "<p>", rscData: Buffer.from([0, 255]), segmentData: new Map([["/", Buffer.from("a")]]), headers: { "x-next-cache-tags": tags } });
const DATA = { kind: "FETCH", data: { body: "7" }, revalidate: 60 };

test("a page of Next.js is shared whole, until another process revalidates one of its tags", async () => {
  const [one, other] = caches.map((cache) => server(cache, "pages"));
  const cacheControl = { revalidate: 60, expire: 3_600 };
  await one.request().set("/a", page("_N_T_/a,sale"), { cacheControl });
  await one.request().set("/b", page("_N_T_/b"), { cacheControl });
  const found = await other.request().get("/a", PAGE);
  assert.deepEqual([found.value, found.cacheControl], [page("_N_T_/a,sale"), cacheControl]);
  assert.equal(Math.ceil((await client.ttl("pages:page:first:/a")) / 3_600), 1);
  await one.request().revalidateTag("sale");
  assert.equal(await one.request().get("/a", PAGE), null);
  await eventually(async () => (await other.request().get("/a", PAGE)) === null, "the revalidation arrives");
  assert.ok(await other.request().get("/b", PAGE));
  await client.del("pages:tag:_N_T_/b");
  await eventually(async () => (await other.request().get("/b", PAGE)) === null, "an evicted tag invalidates its pages");
});

test("builds of Next.js share data but no pages, and a reader's path invalidates data", async () => {
  const [first, second] = ["first", "second"].map((build) => server(caches[0], "builds", build));
  await first.request().set("/a", page("a"), {});
  await first.request().set("hash", DATA, { tags: ["prices"] });
  const read = (path) => second.request().get("hash", { kind: "FETCH", tags: ["prices"], softTags: [path] });
  assert.equal(await second.request().get("/a", PAGE), null);
  assert.deepEqual((await read("_N_T_/a")).value, DATA);
  await first.request().revalidateTag(["_N_T_/a"]);
  assert.equal(await read("_N_T_/a"), null);
  assert.ok(await read("_N_T_/b"));
});

test("a render that a revalidation overtakes is not stored, and the next one is", async () => {
  const { request } = server(caches[0], "slow");
  const slow = request();
  await request().revalidateTag("sale");
  await slow.set("/a", page("sale"), {});
  assert.equal(await request().get("/a", PAGE), null);
  await request().set("/a", page("sale"), {});
  assert.ok(await request().get("/a", PAGE));
});

test("a wrong clock neither hides a revalidation of a tag that was read nor stops caching", async () => {
  for (const skew of [-1_000, 1_000_000]) {
    let time = 10_000;
    const [right, wrong] = [0, skew].map((by) => new Entries(caches[0], { name: `skew${skew}`, ttlMs: 600_000, now: () => ++time + by }));
    const began = ++time;
    await right.find("data", ["sale"]);
    await wrong.revalidate(["sale"]);
    await right.set("page", "old", { tags: ["sale"], began });
    assert.equal(await right.find("page", []), undefined);
    await right.set("page", "new", { tags: ["sale"], began: ++time });
    assert.deepEqual(await right.find("page", []), { value: "new", state: "fresh" });
    await wrong.revalidate(["sale"]);
    assert.equal((await right.find("page", [])).state, "expired");
  }
});

const rendered = (value) => ({ value, tags: ["sale"], stale: 1, timestamp: performance.timeOrigin + performance.now(), expire: Infinity, revalidate: 60 });

test('"use cache" waits for a pending entry, streams it to each reader, and drops it with its tag', async () => {
  const [one, other] = caches.map((cache) => server(cache, "functions").functions);
  const setting = one.set("key", Promise.resolve(rendered(new Blob(["a", "b"]).stream())));
  for (const reader of [one, one, other]) assert.equal(await text((await reader.get("key", [])).value), "ab");
  await setting;
  await one.updateTags(["sale"]);
  await eventually(async () => !(await other.get("key", [])), "the revalidation arrives");
});

test("for Next.js a broken render or a silent cluster is a reported miss, and a failed revalidation an error", async () => {
  const errors = [];
  const onError = (error) => errors.push(error.message);
  const { functions } = server(caches[0], "broken", "first", { onError });
  await functions.set("key", Promise.resolve(rendered(new ReadableStream({ pull: (stream) => stream.error(new Error("cut short")) }))));
  assert.equal(await functions.get("key", []), undefined);
  assert.deepEqual(errors, ["cut short"]);

  const silent = { get: () => new Promise(() => {}), set: () => Promise.reject(new Error("refused")) };
  const handler = server(silent, "broken", "first", { onError, timeoutMs: 1 }).request();
  assert.equal(await handler.get("/a", PAGE), null);
  assert.equal(errors.length, 2);
  await assert.rejects(handler.revalidateTag("sale"), /refused/);
  assert.throws(() => createHandlers(silent, { ttlMs: 0.5 }), RangeError);
});
