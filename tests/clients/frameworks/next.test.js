// One build of shop/ is served with Next.js's own cache, and by two servers that share nothing but the cluster. Both get the same
// requests and must give the same answers. Then the cluster loses keys, which Next.js's own cache has no equivalent for.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, describe, test } from "node:test";
import { Cluster } from "ioredis";
import { eventually, startCluster, startLine } from "../../../clients/node/test/cluster.js";
import { Site } from "./next_site.js";

/** Each path, and the name of its value in the source, which is its tag too. */
const COMMON = { "/fetched": "fetched", "/computed": "computed", "/dynamic": "dynamic", "/status": "status", "/post/built": "post-built", "/post/new": "post-new" };
const FUNCTIONS = { "/used": "used", "/remote": "remote", "/custom": "custom" };
const MODES = {
  "15": { ...COMMON, ...FUNCTIONS, "/api/answer": "answer", "/edge": "edge" },
  "16": { ...COMMON, "/api/answer": "answer", "/edge": "edge", "/listed/1": "listed" },
  "16-components": { ...COMMON, ...FUNCTIONS, "/shell/1": "shell" },
};
const PAGES_ROUTER = { "/old/built": "old-built", "/old/status": "old-status" };
const ONE_KEY_PER_SHARD = ["{a}barrier", "{b}barrier", "{c}barrier"];

/** The application's database. */
const versions = new Map();
const valueOf = (name) => `${name}~${versions.get(name) ?? 1}`;
const change = (name) => versions.set(name, (versions.get(name) ?? 1) + 1);
const source = createServer((request, response) => response.end(valueOf(request.url.slice(1))));
let cluster, client, unreachable, site, builtIn, one, other;

before(async () => {
  cluster = await startCluster();
  client = new Cluster([{ host: "127.0.0.1", port: cluster.port }], { slotsRefreshTimeout: 30_000 });
  unreachable = { UNREACHABLE: "1", CACHE_PORT: (await startLine(undefined)).port };
  await once(source.listen(0, "127.0.0.1"), "listening");
});
after(async () => {
  source.close();
  source.closeAllConnections();
  client?.disconnect();
  await cluster?.stop();
});

/** Until both servers have finished their writes, and have heard of all writes so far. */
async function settle() {
  const until = (holds) => Promise.all([one, other].map((server) => eventually(async () => holds(await server.post("/api/progress", ONE_KEY_PER_SHARD)), "it settles")));
  await until(({ calls }) => calls === 0);
  const mark = performance.now();
  await Promise.all(ONE_KEY_PER_SHARD.map((key) => client.set(key, mark)));
  await until(({ values }) => values.every((value) => value === mark));
}

/** Asks one of our servers and the one with the built-in cache. */
async function same(server, path, options) {
  await settle();
  const [ours, theirs] = await Promise.all([server, builtIn].map((asked) => asked.read(path, options)));
  assert.deepEqual({ ...ours, path, body: "" }, { ...theirs, path, body: "" });
  assert.ok(ours.status < 500, server.complaints);
  return { ...ours, isIdentical: ours.body === theirs.body };
}

/** Until renders in the background have ended. A fallback shell stands in for /post/… until then. */
function rendered(servers, path, name) {
  const isDone = ({ status, values, headers }) =>
    (status === 404 ? !versions.has(name) : values.includes(valueOf(name))) && (headers["x-nextjs-cache"] ?? (path.startsWith("/post/") ? "" : "HIT")) === "HIT";
  return Promise.all(servers.map((server) => eventually(async () => isDone(await server.read(path)), `${path} shows ${valueOf(name)}`)));
}

/** One server renders a path, and the other serves that, although the source has moved on. */
async function sameOnBoth(path, name) {
  await same(other, path);
  await rendered([other, builtIn], path, name);
  const kept = new Map(versions);
  versions.set(name, 999);
  try {
    assert.ok(!(await same(one, path)).values.includes(valueOf(name)));
  } finally {
    if (kept.has(name)) versions.set(name, kept.get(name));
    else versions.delete(name);
  }
}

const atEachLeader = (call) => Promise.all(client.nodes("master").map(call));
const keysLike = async (pattern) => (await atEachLeader((node) => node.keys(pattern))).flat();
const postToBoth = (path, data) => Promise.all([one, builtIn].map((server) => server.post(path, data)));

function testAppRouter(it, mode) {
  it("prerendered pages, their RSC payloads and their segments come from the build", async () => {
    const prefetch = { rsc: "1", "next-router-prefetch": "1", "next-router-segment-prefetch": "/_tree" };
    for (const path of ["/fetched", "/computed", "/post/built"]) {
      for (const headers of [{}, { rsc: "1" }, ...(mode === "15" ? [] : [prefetch])]) {
        for (const server of [one, other]) {
          const answer = await same(server, path, { headers, redirect: "follow" });
          assert.deepEqual([answer.status, answer.headers["x-nextjs-cache"], answer.isIdentical], [200, "HIT", true]);
        }
      }
    }
    assert.equal((await same(one, "/nowhere")).status, 404);
  });

  for (const [path, tag] of Object.entries(MODES[mode])) {
    it(`${path} answers the same through revalidateTag, with and without a profile, and revalidatePath`, async () => {
      await sameOnBoth(path, tag);
      // A shell that all parameters share belongs to the route, not to one path.
      const byPath = tag === "shell" ? { path: "/shell/[id]", type: "page" } : { path };
      for (const how of [{ tag, profile: "max" }, { tag, profile: { expire: 0 } }, { tag, profile: "max" }, byPath]) {
        change(tag);
        await postToBoth("/api/revalidate", how);
        await sameOnBoth(path, tag);
      }
    });
  }

  it("an action reads its own updateTag", async () => {
    const [, action] = (await same(one, "/action")).body.match(/\$ACTION_ID_(\w+)/);
    change("action");
    assert.deepEqual((await same(one, "/action", { method: "POST", headers: { "next-action": action }, body: "[]" })).values, ["action~2"]);
    await sameOnBoth("/action", "action");
  });
}

function testClassic(it, mode) {
  it("the Pages Router answers the same through res.revalidate, notFound and redirects", async () => {
    for (const [path, name] of Object.entries(PAGES_ROUTER)) {
      await sameOnBoth(path, name);
      for (let round = 0; round < 2; round++) {
        change(name);
        await postToBoth("/api/regenerate", { path });
        await sameOnBoth(path, name);
      }
    }
  });

  it("a fallback page is served, and a render's lifetime holds on the other server", async () => {
    const { body } = await same(one, "/old/new");
    assert.match(body, /<output>fallback/);
    await same(one, `/_next/data/${body.match(/"buildId":"(.*?)"/)[1]}/old/new.json`);
    assert.match((await same(other, "/old/new")).headers["cache-control"], /s-maxage=7200/);
    change("old-timed");
    await sameOnBoth("/old/timed", "old-timed");
  });

  it("dynamicParams = false admits the listed path only, also after its revalidation", async () => {
    assert.deepEqual([(await same(one, "/listed/1")).status, (await same(other, "/listed/2")).status], [200, 404]);
    change("listed");
    await one.post("/api/revalidate", { tag: "listed", profile: { expire: 0 } });
    await settle();
    for (const server of [one, other]) assert.equal((await server.read("/listed/1")).status, 200);
    await rendered([one, other], "/listed/1", "listed");
  });

  if (mode === "15") return;
  it("an image is optimised once", async () => {
    for (const [server, expected] of [[one, "MISS"], [other, "HIT"]]) {
      const { headers, isIdentical } = await same(server, "/_next/image?url=%2Fsquare.png&w=64&q=75");
      assert.deepEqual([headers["x-nextjs-cache"], isIdentical], [expected, true]);
    }
  });
}

function testLosses(it, mode) {
  const paths = { ...MODES[mode], ...(mode !== "16-components" && { ...PAGES_ROUTER, "/listed/1": "listed" }) };
  const allAreCurrent = async (server, isNew) => {
    for (const [path, name] of Object.entries(paths)) {
      // Next.js 15 renders these two only in the background, and a new server has nothing but the build's to serve meanwhile.
      if (isNew && mode === "15" && ["listed", "old-status"].includes(name)) {
        await eventually(async () => (await server.read(path)).values.includes(valueOf(name)), `${path} is rendered`);
      }
      const { status, values } = await server.read(path);
      assert.deepEqual([path, status, values], [path, 200, [...(path.startsWith("/post/") ? ["heading"] : []), name].map(valueOf)]);
    }
  };

  it("a revalidation of the root layout reaches every page and shell", async () => {
    for (const name of ["heading", ...Object.values(MODES[mode])]) change(name);
    await one.post("/api/revalidate", { path: "/", type: "layout" });
    await settle();
    for (const server of [other, one]) await allAreCurrent(server);
  });

  it("no prerendered page returns when entries and tags are evicted", async () => {
    const keys = await keysLike(`${mode}:*`);
    await Promise.all(keys.filter((key) => /:(page|tag|data|function):/.test(key)).map((key) => client.del(key)));
    await allAreCurrent(await site.start(), true);
  });

  it("no prerendered page returns after a flush, and the handlers have had no error", async () => {
    await atEachLeader((node) => node.flushall());
    await settle();
    for (const server of [one, other]) await allAreCurrent(server);
    assert.doesNotMatch(one.complaints + other.complaints, /slotcast|NearCache|Failed/);
  });

  it("a server that cannot reach the cluster renders every page, and survives a revalidation", async () => {
    const alone = await site.start(unreachable);
    await alone.post("/api/revalidate", { path: "/fetched" });
    await eventually(() => alone.complaints.includes("has not confirmed the revalidation of _N_T_/fetched"), "the failure is logged");
    await allAreCurrent(alone, true);
  });
}

for (const mode of Object.keys(MODES)) {
  describe(mode, () => {
    before(async () => {
      versions.clear();
      site = new Site(mode, { CACHE_PORT: cluster.port, SOURCE: `http://127.0.0.1:${source.address().port}` });
      // Two of the builds cannot reach the cluster, so their servers find it empty.
      await site.build(mode === "16" ? {} : unreachable);
      [builtIn, one, other] = await Promise.all([site.start({ BUILT_IN: "1" }), site.start(), site.start()]);
      await settle();
      await eventually(async () => (await keysLike(`${mode}:prepared:*`)).length, "the prerendered pages' tags have keys");
    });
    after(() => site.remove());

    const it = (name, run) => test(`Next.js ${mode}, ${name}`, run);
    testAppRouter(it, mode);
    if (mode !== "16-components") testClassic(it, mode);
    testLosses(it, mode);
  });
}
