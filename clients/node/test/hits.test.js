// Hit reports: what is read only in this process stays in a full cluster.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster } from "ioredis";
import { KeyvSlotcast } from "../src/keyv.js";
import { eventually, startCluster, startLine, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, during, heard } from "./setup.js";

const FILLER = "x".repeat(2_000);
const YEARS_S = 2 * 365 * 86_400;

async function single(t) {
  const { port, stop } = await startNode();
  t.after(stop);
  return { port, admin: clientAt(t, port) };
}

async function counted(admin, command, field = "calls") {
  return Number(new RegExp(`cmdstat_${command}:.*?\\b${field}=(\\d+)`).exec(await admin.info("commandstats"))?.[1] ?? 0);
}

/** Writes 400 KB a round, and calls `use` after each. */
async function flood(client, rounds, use) {
  for (let round = 0; round < rounds; round++) {
    await Promise.all(Array.from({ length: 200 }, (_, n) => client.set(`filler:${round}:${n}`, FILLER, "EX", YEARS_S)));
    await use();
  }
}

test("a full cluster evicts idle values, and keeps those that are read in the process", async (t) => {
  const { port, stop } = await startCluster({ flags: "--maxmemory 8mb --maxmemory-policy allkeys-lru" });
  t.after(stop);
  const connect = (options) => during(t, new Cluster([{ host: "127.0.0.1", port }], options));
  const [client, cache] = [connect(), cacheOver(t, connect({ keyPrefix: "app:" }))];
  const busy = ["{a}busy", "{b}busy", "{c}busy", Buffer.from([0xff, 0xfe])];
  for (const key of [...busy, "idle"]) await cache.set(key, 1);
  for (const key of [...busy, "idle"]) await become(cache, key, 1);
  await flood(client, 50, async () => {
    assert.deepEqual(await cache.getMany(busy), [1, 1, 1, 1]);
    await sleep(25);
  });
  assert.equal(await client.exists("app:idle"), 0);
});

for (const policy of ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-adaptive", "volatile-ttl"]) {
  test(`a Keyv namespace keeps its token under ${policy}`, async (t) => {
    const { port, admin } = await single(t);
    await admin.config("SET", "maxmemory-policy", policy, "maxmemory", "1mb");
    const store = new KeyvSlotcast(cacheOver(t, clientAt(t, port)));
    await store.set("key", 1);
    const version = await admin.call("version", "keyv:");
    await flood(admin, 15, () => store.get("key"));
    assert.ok((await admin.dbsize()) < 1_000, "most keys were evicted");
    assert.deepEqual([await admin.exists("keyv:"), await admin.call("version", "keyv:")], [1, version]);
  });
}

test("a user who may not TOUCH is refused once, sees no error, and still reports tokens", async (t) => {
  const { port, admin } = await single(t);
  await admin.acl("SETUSER", "app", "on", ">secret", "~app:*", "+@all", "-touch");
  const cache = cacheOver(t, clientAt(t, port, { username: "app", password: "secret" }));
  const [errors, scope] = [heard(cache, "error"), cache.scope("app:scope")];
  const hitUntil = (what, holds) => eventually(() => scope.key("key").then(holds), what);
  const twoReports = async () => {
    const before = await counted(admin, "get");
    await hitUntil("the token is read", async () => (await counted(admin, "get")) >= before + 2);
    return [await counted(admin, "touch", "rejected_calls"), cache.stats().cluster];
  };
  await hitUntil("TOUCH is refused", () => counted(admin, "touch", "rejected_calls"));
  assert.deepEqual(await twoReports(), await twoReports());
  assert.deepEqual(errors, []);
});

test("hits in an outage are not sent later, and reports go on after it", async (t) => {
  const { port, admin } = await single(t);
  await admin.config("SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0, "lfu-decay-time", 0);
  const { cache, cut, mend } = await behindLine(t, port);
  await admin.mset("during", 1, "after", 1);
  await become(cache, "after", 1);
  await cache.get("during");
  const uses = (key) => admin.object("FREQ", key);
  await cut();
  assert.equal((await cache.read("during")).source, "near");
  await sleep(250); // timers fire in order, so a round has passed
  const before = { during: await uses("during"), after: await uses("after") };
  mend();
  await eventually(async () => (await cache.get("after")) && (await uses("after")) > before.after + 1, "hits are reported again");
  assert.equal(await uses("during"), before.during);
});

test("a report that was lost with its connection is not sent on the next", async (t) => {
  const { port, admin } = await single(t);
  let reports = 0;
  const onRequest = (bytes, far, near) => {
    if (bytes.includes("touch") && ++reports === 1) near.destroy();
    far.write(bytes);
  };
  const line = await startLine(port, { onRequest });
  const cache = cacheOver(t, clientAt(t, line.port));
  const changed = heard(cache, "changed");
  // One hit makes one report, which a busy machine may drop.
  let key = 0;
  await eventually(async () => {
    await admin.set(`key:${++key}`, 1);
    await become(cache, `key:${key}`, 1);
    await sleep(250); // timers fire in order, so a round has passed
    await admin.ping();
    return reports > 0;
  }, "a hit is reported");
  await admin.set("later", 1);
  await eventually(() => changed.includes("later"), "the log is followed again");
  assert.ok(reports <= key, `${reports} reports of ${key} hits`);
});
