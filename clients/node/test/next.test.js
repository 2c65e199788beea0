// The handlers of Next.js on one real node, over a small imitation of a build's folder. tests/clients/frameworks has real builds.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { after, before, test } from "node:test";
import { createHandlers } from "../src/next.js";
import { eventually, startNode } from "./cluster.js";
import { behindLine, cacheOver, clientAt } from "./setup.js";

const root = mkdtempSync(join(tmpdir(), "slotcast-next-"));
let node;
before(async () => (node = await startNode()));
after(async () => {
  await node.stop();
  rmSync(root, { recursive: true });
});

const [APP, PAGES, FETCH] = [{ kind: "APP_PAGE" }, { kind: "PAGES" }, { kind: "FETCH", tags: ["sale"] }];
const DATA = { kind: "FETCH", data: { body: "7" }, revalidate: 60 };
const page = (html, tags = "sale") => ({ ...APP, html, headers: { "x-next-cache-tags": tags } });
const INTERNALS = "node_modules/next/dist/server/lib/incremental-cache";
const FILES = {
  [`${INTERNALS}/file-system-cache.js`]: `exports.default = function ({ fs, serverDistDir }) {
    this.get = (key, _, file = serverDistDir + "/app" + key + ".meta") =>
      fs.stat(file).then(() => ({ value: JSON.parse(fs.readFileSync(file)) }), () => null);
  };`,
  [`${INTERNALS}/shared-cache-controls.external.js`]: "exports.all = new Map(); exports.SharedCacheControls = function () { return exports.all; };",
  [`${INTERNALS}/tags-manifest.external.js`]: `exports.tagsManifest = new Map();
    exports.areTagsStale = (tags, time) => tags.some((tag) => exports.tagsManifest.get(tag)?.stale > time);`,
  "BUILD_ID": "build",
  "prerender-manifest.json": {
    routes: { "/a": {}, "/b": {}, "/old": {}, "/listed/1": { srcRoute: "/listed/[id]" }, "/known/1": { srcRoute: "/known/[id]" } },
    dynamicRoutes: { "/listed/[id]": { fallback: false }, "/known/[id]": { fallback: false }, "/post/[id]": { fallback: null } },
    notFoundRoutes: ["/absent"],
  },
  "server/app/a.meta": page("built"),
  "server/app/b.meta": page("built", "stock"),
  "server/app/listed/1.meta": page("built"),
  "server/app/post/[id].meta": { ...page(""), postponed: "5:statecached data" },
  "server/app/known/1.meta": { ...PAGES, html: "built" },
  "server/app/old.meta": { ...PAGES, html: "built" },
  "server/app/old/[id].meta": { ...PAGES, html: "fallback" },
};

/** An application with one build. Its servers share a near cache, so each sees the others' writes at once. */
function application(t, { version = "16.5.0", deploymentId, name = randomUUID() } = {}) {
  const built = join(root, randomUUID());
  const files = { ...FILES, "node_modules/next/package.json": { version }, "required-server-files.json": { config: { deploymentId } } };
  if (version < "15.4") delete files[`${INTERNALS}/shared-cache-controls.external.js`];
  for (const [file, content] of Object.entries(files)) {
    mkdirSync(dirname(join(built, file)), { recursive: true });
    writeFileSync(join(built, file), typeof content === "string" ? content : JSON.stringify(content));
  }
  const client = clientAt(t, node.port);
  const shared = cacheOver(t, client);
  const start = ({ from = built, folder = join(root, randomUUID()), cache = shared, ...options } = {}) => {
    if (folder !== from) cpSync(from, folder, { recursive: true });
    const { CacheHandler, useCacheHandler } = createHandlers(cache, { name, timeoutMs: 30_000, onError: assert.ifError, ...options });
    const request = () => new CacheHandler({ serverDistDir: join(folder, "server") });
    const html = async (key, lookup = APP) => (await request().get(key, lookup))?.value.html;
    return { folder, request, html, functions: useCacheHandler, internal: (file) => createRequire(`${folder}/`)(`./${INTERNALS}/${file}.external.js`) };
  };
  return {
    name,
    cache: shared,
    start,
    /** A server that has finished its work in the background. */
    async startFirst() {
      const server = start();
      assert.equal(await server.html("/a"), "built");
      await eventually(async () => (await client.keys(`${name}:prepared:*`)).length, "the build is prepared");
      return server;
    },
    /** The handler of a worker of `next build`. */
    worker(options) {
      process.env.NEXT_PHASE = "phase-production-build";
      try {
        return start({ folder: built, ...options }).request();
      } finally {
        delete process.env.NEXT_PHASE;
      }
    },
    evict: async (prefix) => Promise.all((await client.keys(`${name}:${prefix}*`)).map((key) => shared.delete(key))),
  };
}

async function unreachable(t) {
  const { cache, cut, mend } = await behindLine(t, node.port, {}, { enableOfflineQueue: false });
  await cut();
  return { cache, mend, timeoutMs: 20, onError() {} };
}

test("Next.js gets prerendered pages from an empty cluster, until one of their own tags is revalidated", async (t) => {
  const app = application(t);
  await (await app.startFirst()).request().revalidateTag(["sale", ...Array.from({ length: 60 }, (_, n) => `unrelated${n}`)]);
  const later = app.start(); // its files are newer than the revalidation
  assert.deepEqual([await later.html("/a"), await later.html("/b"), await later.html("/c")], [undefined, "built", undefined]);
});

test("a revalidated or replaced prerendered page does not return after an eviction", async (t) => {
  const app = application(t);
  const { request } = await app.startFirst();
  await request().revalidateTag("sale");
  for (const key of ["/old", "/absent"]) await request().set(key, { ...PAGES, html: "new" }, {});
  for (const keys of ["page", "tag", "revalidated", "tag"]) {
    await app.evict(keys);
    const server = app.start();
    assert.deepEqual([await server.html("/a"), await server.html("/old", PAGES)], [undefined, undefined]);
    assert.equal((await server.request().get("/absent", PAGES)).lastModified, -1); // a miss would be the build's 404
  }
});

test("after a flush, a running or restarted server of Next.js stops all from serving prerendered pages", async (t) => {
  for (const isRestarted of [false, true]) {
    const app = application(t);
    const first = await app.startFirst();
    await app.evict("");
    const newcomer = await app.startFirst();
    const witness = isRestarted ? app.start({ from: first.folder }) : first;
    assert.deepEqual([await witness.html("/a"), await newcomer.html("/a")], [undefined, undefined]);
  }
});

test("a revalidation or a flush between a build and its first server counts", async (t) => {
  const offline = application(t);
  await offline.worker(await unreachable(t)).get("hash", FETCH);
  await offline.start().functions.updateTags(["stock"]); // shares no bucket with the tags of /a
  assert.equal(await (await offline.startFirst()).html("/b"), undefined);

  const online = application(t);
  await online.worker().get("hash", FETCH);
  await online.evict("");
  assert.equal(await online.start().html("/a"), undefined);
});

test("without the cluster Next.js gets only the shells that it cannot render, and those without data", async (t) => {
  const server = application(t).start(await unreachable(t));
  assert.equal(await server.html("/a"), undefined);
  assert.equal(await server.html("/old/[id]", { ...PAGES, isFallback: true }), "fallback");
  assert.equal((await server.request().get("/post/[id]", { ...APP, isFallback: true })).value.postponed, "5:statenull");
});

test("Next.js 15 gets no miss under dynamicParams = false, and learns the lifetime of another server's page", async (t) => {
  const app = application(t, { version: "15.5.0" });
  const [one, other] = [await app.startFirst(), app.start()];
  const cacheControl = { revalidate: 60, expire: 3_600 };
  await one.request().set("/listed/1", page("new"), { cacheControl });
  assert.equal(await other.html("/listed/1"), "new");
  assert.deepEqual(other.internal("shared-cache-controls").all.get("/listed/1"), cacheControl);
  await app.evict("page");
  const expired = await other.request().get("/listed/1", APP);
  assert.deepEqual([expired.value.html, expired.lastModified], ["new", -1]);
  await other.request().set("/listed/1", expired.value, { cacheControl }); // as after a failed render
  assert.equal((await one.request().get("/listed/1", APP)).lastModified, -1);
  assert.equal(await other.html("/listed/2"), undefined);
});

test("Next.js 15.0 gets prerendered pages, and no miss under fallback: false", async (t) => {
  const app = application(t, { version: "15.0.0" });
  const { request, html } = await app.startFirst();
  await request().set("/known/1", { ...PAGES, html: "new" }, { cacheControl: { revalidate: 60 } });
  assert.equal(await html("/known/1", PAGES), "new");
  await app.evict("page");
  const expired = await request().get("/known/1", PAGES);
  assert.deepEqual([expired.value.html, expired.lastModified], ["new", -1]);
});

const result = async () => ({ value: new Blob(["a"]).stream(), tags: ["sale"], stale: 1, timestamp: performance.timeOrigin + performance.now(), expire: 600, revalidate: 60 });

test("a revalidation with a profile makes entries stale until it expires, and undoes no expiry", async (t) => {
  const endings = [
    (functions) => functions.updateTags(["sale"], { expire: 0.001 }),
    (functions) => functions.expireTags("stock", "sale").then(() => functions.updateTags(["sale"], { expire: 600 })),
  ];
  for (const end of endings) {
    const { request, functions, internal } = await application(t).startFirst();
    await Promise.all([request().set("/c", page("new"), {}), request().set("hash", DATA, FETCH), functions.set("key", result())]);
    const slow = request();
    await request().revalidateTag("sale", { expire: 600 });
    await slow.set("/d", page("overtaken"), {});
    const readAll = () => Promise.all([functions.get("key"), request().get("hash", FETCH), ...["/a", "/c", "/d"].map((key) => request().get(key, APP))]);
    const [used, data, ...pages] = await readAll();
    assert.equal(used.revalidate, -1);
    assert.ok(Date.now() - data.lastModified > DATA.revalidate * 1_000);
    for (const { value, lastModified } of pages) assert.ok(internal("tags-manifest").areTagsStale(value.headers["x-next-cache-tags"].split(","), lastModified));
    await end(functions);
    await eventually(async () => !(await readAll()).some(Boolean), "all have expired");
  }
});

test("a revalidation with a profile does not bring back what the first release of the adapter has expired", async (t) => {
  const app = application(t);
  const { request, html } = await app.startFirst();
  await request().set("/c", page("old"), {});
  await app.cache.set(`${app.name}:tag:sale`, { token: randomUUID(), at: performance.timeOrigin + performance.now() });
  await request().revalidateTag("sale", { expire: 600 });
  assert.deepEqual([await html("/a"), await html("/c")], [undefined, undefined]);

  await request().set("/c", page("new"), {});
  await request().revalidateTag("sale", { expire: 600 });
  assert.equal(await html("/c"), "new");
});

test("a deferred revalidation fails, and takes effect when the cluster is back", async (t) => {
  const app = application(t);
  const [connected, outage] = [app.start(), await unreachable(t)];
  await connected.functions.set("key", result());
  const { functions, request } = app.start(outage);
  await assert.rejects(functions.updateTags(["sale"]), /has not confirmed the revalidation of sale/);
  await assert.rejects(request().revalidateTag("stock", { expire: 600 }), /has not confirmed the revalidation of stock/);
  assert.ok(await connected.functions.get("key"));
  outage.mend();
  await eventually(async () => !(await connected.functions.get("key")), "the revalidation arrives");
});

test("data that an action loads after its own revalidation is stored", async (t) => {
  const { request } = application(t).start();
  const action = request();
  await action.revalidateTag("sale");
  assert.equal(await action.get("hash", FETCH), null);
  await action.set("hash", DATA, FETCH);
  assert.deepEqual((await request().get("hash", FETCH))?.value, DATA);
});

test("a refresh that a revalidation overtakes is not stored, even if its request then misses the same data", async (t) => {
  const { request } = application(t).start();
  await request().set("hash", DATA, FETCH);
  const action = request();
  assert.ok(await action.get("hash", FETCH)); // Next.js finds it too old, and starts a refresh
  await action.revalidateTag("sale");
  assert.equal(await action.get("hash", FETCH), null);
  await action.set("hash", DATA, FETCH);
  assert.equal(await request().get("hash", FETCH), null);
});

test("deployments with the same BUILD_ID share no pages", async (t) => {
  const first = application(t, { deploymentId: "first" });
  await first.start().request().set("/c", page("first"), {});
  assert.equal(await first.start().html("/c"), "first");
  assert.equal(await application(t, { deploymentId: "second", name: first.name }).start().html("/c"), undefined);
});

test("an uncached fetch is shared by the workers of one build, and by no later build", async (t) => {
  const first = application(t);
  await first.worker().set("hash", DATA, { isImplicitBuildTimeCache: true });
  assert.deepEqual((await first.worker().get("hash", FETCH)).value, DATA);
  assert.equal(await application(t, { name: first.name }).worker().get("hash", FETCH), null);
});
