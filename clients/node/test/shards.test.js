// A cluster with more shards than nodes.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Cluster } from "ioredis";
import { SLOTS, parseRanges, slotsIn, tagOf } from "../src/keys.js";
import { describe, logName } from "../src/position.js";
import { eventually, startCluster } from "./cluster.js";
import { cacheOver, clientAt, during, heard } from "./setup.js";

/** One in each shard, whatever is put before it. */
const KEYS = Array.from({ length: 12 }, (_, n) => `key:{${tagOf(Math.floor(((n + 0.5) * SLOTS) / 12))}}`);

let cluster;
before(async () => (cluster = await startCluster({ flags: "--cluster-shards 12" })));
after(() => cluster.stop());

const connect = (t, redisOptions) => during(t, new Cluster([{ host: "127.0.0.1", port: cluster.port }], { redisOptions }));

/** Another client writes the keys twice, and the cache keeps each value. */
async function follows(t, cache, keys, prefix = "") {
  const writer = connect(t);
  for (const value of [1, 2]) {
    await Promise.all(keys.map((key) => writer.set(prefix ? prefix + key : key, value)));
    const isNear = (read) => read.value === value && read.source === "near";
    await eventually(() => Promise.all(keys.map((key) => cache.read(key))).then((reads) => reads.every(isNear), () => false), `all are ${value}`);
  }
}

test("each of 12 shards has a log of its own", async (t) => {
  const cache = cacheOver(t, connect(t));
  await follows(t, cache, [...KEYS, Buffer.from([0xff, 0xfe]), "half \ud83d", ...["a", "b", "c"].map((tag) => `{}{${tag}}`)]);
  assert.equal(new Set(cache.positions().map((position) => position.split(":")[0])).size, 12);
});

test("a client for one node is told that this is a cluster", async (t) => {
  const cache = cacheOver(t, clientAt(t, cluster.port));
  const errors = heard(cache, "error");
  const outcomes = await Promise.all(KEYS.map((key) => cache.delete(`plain:${key}`).catch((error) => error.message)));
  assert.ok(!outcomes.includes("later") && outcomes.some((outcome) => /Cluster client/.test(outcome)));
  assert.match((await eventually(() => errors[0], "it is told")).message, /Cluster client/);
});

test("a user that may read only some prefixes has a near cache, with and without keyPrefix", async (t) => {
  await connect(t).acl("SETUSER", "shop", "on", ">secret", "~shop:*", "~{cart}*", "~single", "+@all");
  const nodes = [0, 1, 2].map((n) => clientAt(t, cluster.port + n));
  await Promise.all(nodes.map((node) => eventually(() => node.acl("GETUSER", "shop"), "the node knows the user")));
  const login = { username: "shop", password: "secret" };
  const [cache, prefixed] = [cacheOver(t, connect(t, login)), cacheOver(t, connect(t, { ...login, keyPrefix: "shop:" }))];
  const [errors, changed] = [[cache, prefixed].map((each) => heard(each, "error")), heard(prefixed, "changed")];
  await Promise.all([follows(t, cache, [...KEYS.map((key) => `shop:a${key}`), "shop:a", "{cart}1"]), follows(t, prefixed, [...KEYS, "b"], "shop:")]);
  assert.ok(changed.includes(KEYS[0]) && !changed.includes("{cart}1"));
  assert.equal(await cache.delete("shop:loaded"), "now");
  assert.equal(await prefixed.getOrLoad("loaded", async (key) => key), "loaded");
  assert.equal(await cache.getOrLoad("shop:loaded", assert.fail), "loaded");
  await cache.get("single");
  assert.equal((await cache.read("single")).source, "cluster", "its changes would not be heard of");
  assert.deepEqual(errors, [[], []]);
});

test("a cache goes on from its positions in all shards", async (t) => {
  const starts = [];
  const first = cacheOver(t, connect(t), { onFirstSync: ({ slots }) => starts.push(slots) });
  await first.ready();
  const positions = first.positions();
  first.close();
  const writer = cacheOver(t, connect(t));
  await writer.setMany(KEYS.map((key) => [`missed:${key}`, 1]));
  const second = cacheOver(t, connect(t), { positions, onFirstSync: assert.fail, onColdStart: assert.fail });
  const changed = heard(second, "changed");
  await second.ready();
  assert.deepEqual(starts, [[[0, 16_383]]]);
  assert.deepEqual(changed.filter((key) => key.startsWith("missed:")).sort(), KEYS.map((key) => `missed:${key}`).sort());
});

test("a cache that follows all shards finds new ones, read or not, and drops all their slots", async (t) => {
  // All slots look like those of the first shard until they have "moved".
  const client = connect(t);
  const { xinfo } = client;
  let hasMoved = false;
  client.xinfo = async (...words) => {
    const reply = await xinfo.apply(client, words);
    return hasMoved ? reply : reply.with(reply.indexOf("slots") + 1, "0-16383");
  };
  const cache = cacheOver(t, client, { positions: [] });
  await cache.ready();
  assert.equal(cache.positions().length, 1);
  const dropped = heard(cache, "dropped");
  hasMoved = true;
  await cache.get(KEYS[5]);
  await eventually(() => cache.positions().length === 12, "all are followed");
  const stayed = parseRanges(describe(await client.xinfo("STREAM", logName(0), "FULL")).slots);
  assert.equal(new Set(slotsIn([...stayed, ...dropped.flat()])).size, SLOTS);
});
