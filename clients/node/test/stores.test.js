// A source that is written to: through the cache, and behind it, against three real nodes.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, startCluster } from "./cluster.js";
import { connect } from "./connect.js";
import { bothDuring } from "./setup.js";

let cluster;

/** A cache of an application of its own, and its client. */
const start = (t, options) => bothDuring(t, connect(cluster.port, { softTimeoutMs: 5_000, ...options })); // the machine may be busy

before(async () => (cluster = await startCluster()));
afterEach(() => cluster.mend());
after(() => cluster.stop());

/** What a worker brings things to; it doesn't take any portion with a key named `unwanted`. */
class Source {
  values = new Map();
  isDown = false;
  portions = 0;

  save = async (portion) => {
    this.portions++;
    if (this.isDown || portion.has("unwanted")) throw new Error("the source is down, or doesn't want it");
    for (const [key, value] of portion) value === null ? this.values.delete(key) : this.values.set(key, value);
  };

  has(expected) {
    const isEqual = () => this.values.size === expected.size && [...expected].every(([key, value]) => this.values.get(key) === value);
    return eventually(isEqual, "the source has it all", 60_000);
  }
}

const unasked = () => assert.fail("the source has an old value");

test("what is written through is in the source first, and never older than there", async (t) => {
  const [{ cache }, { cache: other }] = [start(t), start(t)];
  const source = new Map();
  const write = (from, value, ms = 0) =>
    from.writeThrough("k", value, async () => {
      source.set("k", value);
      await sleep(ms);
    });
  const load = async () => source.get("k");
  assert.equal(await write(cache, "one"), "now");
  assert.equal(await other.getOrLoad("k", unasked), "one");
  // Of two who write at once the source knows the last one. The first to write there is the last to be told so.
  const slow = write(cache, "two", 100);
  await eventually(() => source.get("k") === "two", "the source has it");
  assert.equal(await write(other, "three"), "now");
  assert.equal(await slow, "now");
  for (const each of [cache, other]) {
    await eventually(async () => (await each.getOrLoad("k", load)) === "three", "the source's last value is read");
  }
  const fail = async () => {
    source.set("k", "four");
    throw new Error("the answer was lost");
  };
  await assert.rejects(cache.writeThrough("k", "four", fail), /the answer was lost/);
  assert.equal(await cache.getOrLoad("k", load), "four", "nobody knows what the source has done, so it is asked");
});

test("what is written behind reaches the source, whoever dies", async (t) => {
  const [{ cache, client }, { cache: other }] = [start(t), start(t)];
  const [views, elsewhere] = [cache, other].map((each) => each.writeBehind("views"));
  const source = new Source();
  source.values.set("7", -1).set("gone", -1);
  for (const round of [0, 1, 2]) await Promise.all(Array.from({ length: 300 }, (_, n) => views.set(`${n}`, n + round)));
  await views.delete("gone");
  await views.set("unwanted", 0);
  // Everybody reads it, also if the cluster has forgotten the value. The source has an old one.
  assert.equal(await elsewhere.getOrLoad("7", unasked), 9);
  for (const key of ["7", "gone"]) await other.delete(views.key(key));
  assert.equal(await elsewhere.getOrLoad("7", unasked), 9);
  assert.equal(await elsewhere.getOrLoad("gone", unasked), null);
  // A worker that dies with a portion in hand: another one goes on when its time is over.
  const dying = start(t);
  let isHeld = false;
  const never = () => new Promise(() => (isHeld = true));
  dying.cache.writeBehind("views").run(never);
  await eventually(() => isHeld, "a portion is being stored");
  dying.client.disconnect();
  dying.cache.close();
  for (let n = 0; n < 16; n++) await client.del(`{views:${n}}worker`); // rather than to wait for it
  const workers = [views.run(source.save), elsewhere.run(source.save)];
  const expected = new Map(Array.from({ length: 300 }, (_, n) => [`${n}`, n + 2]));
  await source.has(expected);
  // Two processes write the same key while a node dies: the source ends with what the cluster has.
  const writing = [views, elsewhere].map(async (behind, writer) => {
    for (let n = 0; n < 300; n++) {
      if (n === 100 && writer === 0) await cluster.run("kill", 1);
      while (!(await behind.set("7", `${writer}:${n}`).then(() => true, () => false))) await sleep(10);
    }
  });
  await Promise.all(writing);
  const last = JSON.parse(await client.get(views.key("7")));
  assert.match(last, /:299$/);
  await source.has(expected.set("7", last));
  for (const each of [cache, other]) each.close();
  await Promise.all(workers);
  assert.equal(await client.exists(...[`${views.key("7").split(":7")[0]}worker`]), 0, "who ends leaves its queue to others");
  await cluster.run("restart", 1);
});

/** Has a worker store a value while another one stores what came after it; none: a removal. */
async function overtake(t, name, newer) {
  const { cache, client } = start(t, { ttlMs: 50, absentTtlMs: 50 });
  const [visits, source] = [cache.writeBehind(name), new Source()];
  const queue = visits.key("k").slice(0, -2);
  let release;
  const released = new Promise((resolve) => (release = resolve));
  await visits.set("k", "old");
  const worker = visits.run(async (portion) => {
    source.portions++;
    await released;
    await source.save(portion);
  });
  await eventually(() => source.portions, "it is being stored");
  // Its lease is gone, and another one has taken the next value from the queue and stored it.
  await (newer === undefined ? visits.delete("k") : visits.set("k", newer));
  await client.set(`${queue}worker`, "another");
  await client.hdel(queue, "k");
  await sleep(100);
  release();
  await eventually(async () => (await client.get(`${queue}worker`)) === "nobody", "they leave it alone");
  assert.equal(source.values.get("k"), "old");
  await client.del(`${queue}worker`); // rather than to wait
  await source.has(new Map(newer === undefined ? [] : [["k", newer]]));
  cache.close();
  await worker;
}

test("a worker that was away while another one stored something newer has that stored again", (t) => overtake(t, "visits", "new"));

test("a worker that was away while a record was removed doesn't bring it back", (t) => overtake(t, "removed", undefined));

test("a write that the cluster refuses leaves what waits for the source", async (t) => {
  const { cache, client } = start(t);
  const [refused, source] = [cache.writeBehind("refused"), new Source()];
  await refused.set("k", "one");
  await cluster.limit(1);
  for (const value of ["two", "three"]) await assert.rejects(refused.set("k", value), /OOM/);
  const worker = refused.run(source.save);
  await source.has(new Map([["k", "one"]]));
  assert.equal(await client.get(refused.key("k")), '"one"');
  await cluster.limit(0);
  cache.close();
  await worker;
});

test("when too much waits for the source the writer is told", async (t) => {
  const { cache, client } = start(t);
  const full = cache.writeBehind("full");
  const queue = full.key("a").slice(0, -2);
  await client.hset(queue, Object.fromEntries(Array.from({ length: 9_999 }, (_, n) => [`other:${n}`, "0"])));
  await full.set("a", 1);
  const beside = Array.from({ length: 1_000 }, (_, n) => `b${n}`).find((key) => full.key(key).startsWith(queue));
  await assert.rejects(full.set(beside, 1), { code: "FULL" });
  assert.equal(await client.exists(full.key(beside)), 0, "nothing was done");
  await full.set("a", 2);
  assert.equal(await cache.get(full.key("a")), 2);
});
