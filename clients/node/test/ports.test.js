// Every way in, where each node holds one shard of three.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Cluster, Redis } from "ioredis";
import { eventually, freePorts, startCluster, startLine } from "./cluster.js";
import { become, cacheOver, clientAt, during, heard } from "./setup.js";

const host = "127.0.0.1";
/** One for each shard. */
const TAGS = ["{a}", "{b}", "{c}"];

/** A cluster with these further ports; `ports` has node 1's. */
async function startWith(names, options) {
  const ports = {};
  for (const name of names) ports[name] = (await freePorts(4)) + 1;
  const flags = names.map((name) => `--${name}-port ${(ports[name] - 1) / 10}{node}`).join(" ");
  return { ...(await startCluster({ ...options, flags: `--cluster-copies 1 ${flags}` })), ports };
}

let cluster;
before(async () => (cluster = await startWith(["standalone", "tls-standalone", "sentinel", "replica"], { speaksTls: true })));
after(() => cluster?.stop());

/** A port that leads each connection to the next node's standalone port. */
const balancer = async (first) => (await startLine([first, first + 1, first + 2])).port;

async function follows(cache, writer, name, value) {
  await Promise.all(TAGS.map((tag) => writer.set(tag + name, value).then(() => become(cache, tag + name, value))));
}

async function loadsAndWrites(cache, name) {
  for (const key of TAGS.map((tag) => `${tag}${name}:own`)) {
    for (const value of ["loaded", "loaded again"]) assert.equal(await cache.getOrLoad(key, () => value), "loaded");
    assert.equal(await cache.set(key, "set"), "now");
    assert.equal(await cache.get(key), "set");
    await cache.writeThrough(key, "through", async () => {});
    assert.equal(await cache.get(key), "through");
    await cache.writeBehind("queue").set(key, "queued");
    assert.equal(await cache.writeBehind("queue").getOrLoad(key, () => "old"), "queued");
    await cache.delete(key);
    assert.equal(await cache.get(key), undefined);
  }
}

const WAYS = {
  "a standalone port": (t) => clientAt(t, cluster.ports.standalone),
  "a standalone port with TLS": (t) => clientAt(t, cluster.ports["tls-standalone"] + 1, { tls: cluster.tls }),
  "a load balancer": async (t) => clientAt(t, await balancer(cluster.ports.standalone)),
  "a Sentinel": (t) => during(t, new Redis({ name: "mymaster", sentinels: [{ host, port: cluster.ports.sentinel }] })),
  "a replica port": (t) => during(t, new Cluster([{ host, port: cluster.ports.replica }], { scaleReads: "slave" })),
};

for (const [name, clientOf] of Object.entries(WAYS)) {
  test(`all keys are hits, and all changes are heard, through ${name}`, async (t) => {
    const [cache, writer] = [cacheOver(t, await clientOf(t), { onFirstSync() {} }), clientAt(t, cluster.ports.standalone + 2)];
    const [errors, changed] = [heard(cache, "error"), heard(cache, "changed")];
    await cache.ready();
    for (const value of [1, 2]) await follows(cache, writer, name, value);
    await loadsAndWrites(cache, name);
    assert.ok(TAGS.every((tag) => changed.includes(tag + name)));
    assert.deepEqual(errors, []);
  });
}

test("a plain client reads at the replica port that a Sentinel names", async (t) => {
  const [cache, writer] = [cacheOver(t, clientAt(t, cluster.ports.replica)), clientAt(t, cluster.ports.standalone)];
  for (const value of [1, 2]) await follows(cache, writer, "read-only", value);
});

test("positions from one node resume at another", async (t) => {
  const writer = clientAt(t, cluster.ports.standalone);
  const first = cacheOver(t, writer, { positions: [] });
  await first.ready();
  const positions = first.positions();
  for (const tag of TAGS) await writer.set(`${tag}missed`, 1);
  const second = cacheOver(t, clientAt(t, cluster.ports.standalone + 2), { positions, onColdStart: () => assert.fail("a cold start") });
  const changed = heard(second, "changed");
  await second.ready();
  assert.deepEqual(changed.filter((key) => key.endsWith("missed")).sort(), TAGS.map((tag) => `${tag}missed`));
});

test("a shard that is silent ends its own hits, and no others", async (t) => {
  const writer = clientAt(t, cluster.ports.standalone);
  const cache = cacheOver(t, clientAt(t, cluster.ports.standalone), { maxStalenessMs: 1_000 });
  const changed = heard(cache, "changed");
  await follows(cache, writer, "silent", 1);
  // The third node holds the shard of {a}.
  await cluster.run("pause", 3);
  t.after(() => cluster.run("resume", 3));
  const pausedAt = performance.now();
  for (let n = 0; n < 20 || performance.now() - pausedAt < 1_000; n++) {
    await writer.set(`{c}meanwhile:${n}`, n);
    await eventually(() => changed.includes(`{c}meanwhile:${n}`), "another shard's change is heard");
  }
  await become(cache, "{c}silent", 1);
  const { near } = cache.stats();
  cache.get("{a}silent").catch(() => {});
  assert.equal(cache.stats().near, near);
});

test("hits go on while replicas come and go", async (t) => {
  const writer = clientAt(t, cluster.ports.standalone);
  const cache = cacheOver(t, clientAt(t, await balancer(cluster.ports.standalone)));
  const errors = heard(cache, "error");
  let value = 0;
  for (const replicas of [3, 1]) {
    await follows(cache, writer, "moving", ++value);
    await writer.cluster("ARRANGE", "COPIES", replicas);
    await eventually(async () => {
      await follows(cache, writer, "moving", ++value);
      return !(await writer.cluster("ARRANGE")).length;
    }, `each shard has ${replicas}`, 60_000);
  }
  await follows(cache, writer, "moving", ++value);
  assert.deepEqual(errors, []);
});

test("keys without a log are read through until all nodes are upgraded", async (t) => {
  process.env.SLOTCAST_VERSION = "5";
  const old = await startWith(["standalone"]).finally(() => delete process.env.SLOTCAST_VERSION);
  t.after(old.stop);
  const client = clientAt(t, old.ports.standalone);
  const cache = cacheOver(t, client);
  const errors = heard(cache, "error");
  await loadsAndWrites(cache, "old");
  for (const value of [1, 2]) {
    await client.mset("{a}", value, "{b}", value);
    assert.deepEqual(await cache.read("{a}"), { value, source: "cluster" });
    await become(cache, "{b}", value);
  }
  await eventually(() => errors.some(({ message }) => message.includes("not all nodes are upgraded")), "the cache says why");
});
