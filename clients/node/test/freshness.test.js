// Ways in which a cache could stay stale, lose a write or fail without a word, against a single node.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, heard, heldLoader } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const plain = (t, options) => clientAt(t, node.port, options);

/** For a request that has left the process, and whose answer is lost. */
const lost = (client) => client.ping().then(() => Promise.reject(new Error("lost")));

/** Has `edit` change the replies to each transaction of a client, and of those duplicated from it. */
function editing(client, edit) {
  const { multi, duplicate } = client;
  client.duplicate = (...options) => editing(duplicate.apply(client, options), edit);
  client.multi = (commands) => {
    const transaction = multi.call(client, commands);
    const { exec } = transaction;
    transaction.exec = async () => {
      const replies = await exec.call(transaction);
      commands.forEach(([name], n) => edit(name.replace("Buffer", ""), replies[n][1]));
      return replies;
    };
    return transaction;
  };
  return client;
}

test("a key is its bytes", async (t) => {
  const [writer, cache] = [plain(t), cacheOver(t, plain(t))];
  const keys = [Buffer.from("text"), Buffer.from([0xff, 1]), Buffer.from([0xfe, 1]), "half \ud83d", "é{}{a}", 42];
  for (const round of [0, 10]) {
    for (const [n, key] of keys.entries()) await writer.set(key, round + n);
    for (const [n, key] of keys.entries()) await become(cache, key, round + n);
  }
  await cache.set("text", "own");
  assert.equal(await cache.get(Buffer.from("text")), "own");
  const changed = once(cache, "changed").then(() => writer.del(keys[1]));
  const bytes = [];
  cache.on("changed", (_, key) => key && bytes.push(key));
  await Promise.all([changed, writer.del("text")]);
  assert.deepEqual(await eventually(() => bytes[0], "its bytes are told"), keys[1]);
});

test("a log that goes back under the same lineage ends what was read with it", async (t) => {
  const [writer, other] = [plain(t), await startNode()];
  t.after(other.stop);
  for (let n = 0; n < 3; n++) await writer.xrange("__inval__:{a}", "-", "+").then(() => writer.set("restored", 1));
  await clientAt(t, other.port).set("restored", 2);
  const { line, client } = await behindLine(t, node.port);
  const sameLineage = (name, reply) => {
    if (name === "xrange") for (const [, fields] of reply) fields[1] = "7";
    if (name !== "xinfo") return;
    reply[reply.indexOf("lineage") + 1] = 7;
    if (reply.includes("position")) reply[reply.indexOf("position") + 1] = "1:7:0";
  };
  const cache = cacheOver(t, editing(client, sameLineage));
  await become(cache, "restored", 1);
  line.lead(other.port);
  await become(cache, "restored", 2);
});

test("a gap in the log drops all that was read with it, whichever slots the server names", async (t) => {
  const writer = plain(t);
  await writer.set("left", 1);
  // As if the key's slot had moved away during the gap.
  const gap = (name, reply) => {
    if (name !== "xrange") return;
    for (const change of reply) change[1] = [...change[1].slice(0, 2), "flush", "window", "slots", "0-1"];
  };
  const cache = cacheOver(t, editing(plain(t), gap));
  await become(cache, "left", 1);
  await writer.set("left", 2);
  await become(cache, "left", 2);
});

test("the only writer of a key keeps its last value, whatever became of those before", async (t) => {
  const writer = plain(t);
  const { cache, client, cut, mend } = await behindLine(t, node.port, { hardTimeoutMs: 300 }, { maxRetriesPerRequest: null });
  await become(cache, "alone", undefined);
  await cut();
  assert.deepEqual(await Promise.all([cache.set("alone", 1), cache.set("alone", 2)]), ["later", "later"]);
  assert.equal(await cache.set("alone", 3), "later");
  mend();
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await writer.get("alone"), "3");
  // The first arrives, and its answer is lost.
  await become(cache, "alone", 3);
  client.eval = () => Promise.reject(new Error("nothing was sent")); // so writes are fenced by versions
  let arrive;
  const { call } = client;
  client.call = function (...words) {
    if (words[0] !== "set") return call.apply(this, words);
    arrive ??= () => writer.call(...words);
    return lost(this);
  };
  assert.deepEqual([await cache.set("alone", 4), await cache.set("alone", 5)], ["later", "later"]);
  await arrive();
  client.call = call;
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await writer.get("alone"), "5");
});

test("and when the answer to its deferred write comes too late", async (t) => {
  const writer = plain(t);
  const { cache, client, cut, mend } = await behindLine(t, node.port, { hardTimeoutMs: 300 }, { maxRetriesPerRequest: null });
  await become(cache, "slow", undefined);
  await cut();
  for (const value of [1, 2]) assert.equal(await cache.set("slow", value), "later");
  // All replies stay in their order: the next transaction begins when the wait for this one has ended.
  const { call, multi } = client;
  let answer;
  client.call = function (...words) {
    const reply = call.apply(this, words);
    if (answer || words[0] !== "set") return reply;
    return Promise.all([reply, new Promise((resolve) => (answer = resolve))]).then(() => reply);
  };
  client.multi = (commands) => {
    answer?.();
    return multi.call(client, commands);
  };
  mend();
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.deepEqual([typeof answer, await writer.get("slow")], ["function", "2"]);
});

test("another's removal is not taken for an own one that may have arrived", async (t) => {
  const writer = plain(t);
  const { cache, client, cut, mend } = await behindLine(t, node.port);
  await become(cache, "removed", undefined);
  client.eval = () => Promise.reject(new Error("nothing was sent")); // so writes are fenced by versions
  client.set = function () {
    return lost(this);
  };
  assert.equal(await cache.delete("removed"), "later");
  await cut();
  await cache.set("removed", "old");
  await writer.del("removed");
  delete client.set;
  mend();
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await writer.get("removed"), null);
});

test("nor another's value for an own one that has never left", async (t) => {
  const writer = plain(t);
  const { cache, cut, mend } = await behindLine(t, node.port, {}, { enableOfflineQueue: false });
  await become(cache, "switch", undefined);
  await cut();
  for (const value of ["on", "off"]) await cache.set("switch", value);
  await writer.set("switch", '"on"');
  mend();
  await eventually(() => cache.stats().waiting === 0, "nothing is left");
  assert.equal(await writer.get("switch"), null);
});

test("a read doesn't join a load that a change has overtaken", async (t) => {
  const [cache, other] = [cacheOver(t, plain(t), { leaseMs: 60_000 }), cacheOver(t, plain(t))];
  await become(cache, "report", undefined);
  const [old, changed] = [heldLoader("old"), heard(cache, "changed")];
  const first = cache.getOrLoad("report", old.load);
  await eventually(() => old.calls, "it is being loaded");
  await other.delete("report");
  await eventually(() => changed.includes("report"), "the removal is heard of");
  const second = cache.getOrLoad("report", async () => "new");
  await sleep(50).then(old.release);
  assert.deepEqual(await Promise.all([first, second]), ["old", "new"]);
});

test("nor one that is older than the bound, if changes would not be heard of", async (t) => {
  const { cache, cut } = await behindLine(t, node.port, { maxStalenessMs: 50 }, { enableOfflineQueue: false });
  await cut();
  const old = heldLoader("old");
  const first = cache.getOrLoad("unheard", old.load);
  await eventually(() => old.calls, "it is being loaded").then(() => sleep(60));
  const second = cache.getOrLoad("unheard", async () => "new");
  await sleep(50).then(old.release);
  assert.deepEqual(await Promise.all([first, second]), ["old", "new"]);
});

test("a cache that follows no log yet notices the end of another's load", { timeout: 40_000 }, async (t) => {
  const held = heldLoader("loaded");
  const first = cacheOver(t, plain(t), { leaseMs: 60_000 }).getOrLoad("cold", held.load);
  await eventually(() => held.calls, "it is being loaded");
  const client = editing(plain(t), (name, reply) => name === "set" && reply === null && held.release());
  const unconnected = clientAt(t, node.port, { lazyConnect: true, enableOfflineQueue: false });
  client.duplicate = () => Object.assign(unconnected, { connect: async () => {} });
  assert.deepEqual(await Promise.all([first, cacheOver(t, client, { leaseMs: 60_000 }).getOrLoad("cold", held.load)]), ["loaded", "loaded"]);
});

test("a time to live may have a fraction, and numbers may come as text", async (t) => {
  const [writer, cache] = [plain(t), cacheOver(t, plain(t, { stringNumbers: true }), { leaseMs: 5_000.5 })];
  await cache.getOrLoad("fraction:loaded", async () => 1, { ttlMs: 60_000.5 });
  await cache.set("fraction:set", 2, { ttlMs: 60_000.5 });
  await cache.writeThrough("fraction:through", 3, async () => {}, { ttlMs: 60_000.5 });
  assert.deepEqual(await writer.mget("fraction:loaded", "fraction:set", "fraction:through"), ["1", "2", "3"]);
  await become(cache, "fraction:set", 2);
});

test("what cannot work is an error event, or without a listener a warning", async (t) => {
  const cache = cacheOver(t, plain(t));
  const warnings = heard(process, "warning");
  const load = () => cache.getOrLoad("refused", async () => 1, { ttlMs: -1 });
  assert.equal(await load(), 1);
  assert.match((await eventually(() => warnings[0], "it warns")).message, /not cached.*invalid expire time/);
  const errors = heard(cache, "error");
  await load();
  assert.match((await eventually(() => errors[0], "it is told")).cause.message, /invalid expire time/);
  assert.equal(warnings.length, 1);
});

test("the cache's connections do without socketTimeout, for which ioredis 5.4.0 prints a line a reply", (t) => {
  const client = plain(t, { socketTimeout: 9_000 });
  const duplicate = t.mock.method(client, "duplicate");
  cacheOver(t, client);
  assert.equal(duplicate.mock.calls[0].result.options.socketTimeout, undefined);
});

test("a warning names no key", async (t) => {
  const admin = plain(t);
  await admin.acl("SETUSER", "reader", "on", ">secret", "%R~*", "+@all");
  await admin.set("session:due", 1, "PX", 60_000);
  const [cache, reader] = [cacheOver(t, plain(t)), cacheOver(t, plain(t, { username: "reader", password: "secret" }))];
  const warnings = heard(process, "warning");
  await become(cache, "session:due", 1);
  await cache.getOrLoad("session:due", (key) => Promise.reject(new Error(`no row for ${key}`)), { refreshAt: 0 });
  await reader.getOrLoad("session:refused", async () => 1);
  await eventually(() => warnings.length === 2, "both warn");
  assert.doesNotMatch(warnings.map(({ message }) => message).join(), /session:/);
});
