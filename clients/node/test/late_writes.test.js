// Writes that the network delivers late or the client sends twice, and own writes that might pass for another's. Against one node.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { Command, Redis } from "ioredis";
import { FENCE, FencedWrite } from "../src/fence.js";
import { Recovery } from "../src/recovery.js";
import { within } from "../src/within.js";
import { eventually, startLine, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, heldLoader } from "./setup.js";

/** For those who wait for a write to fail. */
const HASTY = { hardTimeoutMs: 1_000 };
const TIMED = /table\.remove/;

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

const plain = (t, options) => clientAt(t, node.port, options);
const settled = (cache) => eventually(() => cache.stats().waiting === 0, "nothing is left");

/**
 * A cache behind a relay. `hold(pattern)` keeps back the next request that matches, and cuts the cache off until `mend`. It gives a
 * function that delivers the request. `deafen` stops the invalidation log until then.
 */
async function behindRelay(t, options, clientOptions) {
  let [wanted, isDeaf, unheard] = [undefined, false, false];
  let hasSentDeadline = false;
  const onRequest = (bytes, far) => {
    hasSentDeadline ||= TIMED.test(bytes);
    if (isDeaf && /xrange|xread/.test(bytes)) return void (unheard = true);
    if (!wanted?.pattern.test(bytes)) return void far.write(bytes);
    wanted.resolve(async () => {
      let replies = "";
      far.on("data", (more) => (replies += more)).write(Buffer.concat([bytes, Buffer.from("ECHO delivered\r\n")]));
      await eventually(() => replies.includes("delivered"), "the request is answered");
    });
    wanted = undefined;
    cut();
  };
  const { port, cut, lead, close } = await startLine(node.port, { onRequest, keepsFar: true });
  t.after(close);
  const client = clientAt(t, port, { maxRetriesPerRequest: null, ...clientOptions });
  const cache = cacheOver(t, client, options);
  await become(cache, "unused", undefined);
  const mend = () => {
    isDeaf = false;
    lead(node.port);
    return eventually(() => cache.get(`${Math.random()}`).then(() => true, () => false), "the cache is back");
  };
  const deafen = () => {
    isDeaf = true;
    return eventually(() => unheard, "the log is not read any more");
  };
  const hold = (pattern) => within(`the relay, which waits for ${pattern},`, new Promise((resolve) => (wanted = { pattern, resolve })), 30_000);
  return { cache, cut, mend, deafen, hold, sendsDeadlines: () => hasSentDeadline };
}

/** Runs the cases of a test at once. All end before it does, so that it closes whatever they open. */
async function each(cases, play) {
  const playing = Object.entries(cases).map(([key, one]) => play(key, one));
  await Promise.allSettled(playing);
  await Promise.all(playing);
}

test("the fence is that of the cache for Rust", () => {
  assert.equal(FENCE, readFileSync(new URL("../../../crates/near-cache/src/write/fence.lua", import.meta.url), "utf8"));
});

test("a write behind that failed without a connection is not sent when there is one", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, node.port, HASTY, { maxRetriesPerRequest: null });
  const other = cacheOver(t, plain(t)).writeBehind("offline");
  await cut();
  await assert.rejects(cache.writeBehind("offline").set("k", "failed"));
  await other.set("k", "latest");
  mend();
  assert.equal(await client.get(other.key("k")), '"latest"');
});

test("a write behind that arrives late, or twice, leaves a newer one", (t) => each({ late: false, twice: true }, async (name, isTwice) => {
  const [{ cache, hold, mend }, direct] = [await behindRelay(t, isTwice ? {} : HASTY), plain(t)];
  const other = cacheOver(t, direct).writeBehind(name);
  const [held, failing] = [hold(/older/), assert.rejects(cache.writeBehind(name).set("k", "older"))];
  const deliver = await held;
  await (isTwice ? deliver() : failing);
  await other.set("k", "newer");
  await Promise.all([isTwice ? mend() : deliver(), failing]);
  assert.deepEqual([await direct.get(other.key("k")), await direct.hget(other.key("k").slice(0, -2), "k")], ['"newer"', '"newer"']);
}));

test("so does a deferred set or delete, also with newest wins or without scripts", async (t) => {
  const direct = plain(t);
  await direct.acl("SETUSER", "simple", "on", ">secret", "~simple*", "~unused*", "~0*", "+@all", "-@scripting");
  const [set, remove] = [(cache, key) => cache.set(key, "older"), (cache, key) => cache.delete(key)];
  const cases = { set: [set], remove: [remove], newest: [set, { newestWins: true }], simple: [set, {}, { username: "simple", password: "secret" }] };
  await each(cases, async (key, [write, options, login]) => {
    const { cache, hold } = await behindRelay(t, { ...HASTY, ...options }, login);
    const [deliver, sent] = await Promise.all([hold(/"older"|\ndel\r/), write(cache, key)]);
    await direct.set(key, "newer");
    await deliver();
    assert.deepEqual([key, sent, await direct.get(key)], [key, "later", "newer"]);
  });
});

test("a write whose connection breaks before it has arrived is repeated while its caller waits", async (t) => {
  const { cache, hold, mend } = await behindRelay(t);
  const behind = cache.writeBehind("repeated");
  await Promise.all([hold(/"value"/).then(mend), behind.set("k", "value")]);
  assert.equal(await plain(t).get(behind.key("k")), '"value"');
});

/** A cache that knows the shard's clock, so that its writes carry deadlines. */
async function timedRelay(t, options) {
  const relay = await behindRelay(t, options);
  // The clock is read in the background, and only once the key's shard is known.
  await eventually(() => relay.cache.set("clock", 1).then(relay.sendsDeadlines), "a write has a deadline");
  return relay;
}
const TIMED_WRITES = {
  set: [(cache, key) => cache.set(key, "older")],
  delete: [(cache, key) => cache.delete(key)],
  newest: [(cache, key) => cache.set(key, "older"), { newestWins: true }],
};

test("a write with a deadline does not land after its call has ended, however that ends", (t) => each(TIMED_WRITES, async (name, [write, options]) => {
  const direct = plain(t);
  for (const ending of ["now", "later"]) {
    const key = `timed:${name}:${ending}`;
    const { cache, hold, mend } = await timedRelay(t, { ...options, ...(ending === "later" && HASTY) });
    const held = hold(TIMED);
    const [deliver, sent] = await Promise.all([held, write(cache, key), ending === "now" && held.then(mend)]);
    await direct.set(key, "newer");
    await deliver();
    assert.deepEqual([key, sent, await direct.get(key)], [key, ending, "newer"]);
  }
}));

test("a write with a deadline whose reply is lost is not repeated over a newer one", async (t) => {
  const direct = plain(t);
  const { cache, hold, mend } = await timedRelay(t);
  const held = hold(TIMED);
  const writing = cache.set("timed:twice", "older");
  await (await held)();
  await direct.set("timed:twice", "newer");
  await mend();
  assert.equal(await writing, "later");
  await settled(cache);
  assert.equal(await direct.get("timed:twice"), null);
});

test("a worker's late report leaves the same value in the queue when it waits again", async (t) => {
  const [{ cache, hold, mend }, other] = [await behindRelay(t), cacheOver(t, plain(t)).writeBehind("switch")];
  const [held, stored] = [hold(/is_ours/), []];
  await other.set("k", "on");
  cache.writeBehind("switch").run(async (portion) => {
    stored.push(portion.get("k"));
    if (stored.length !== 2) return;
    await other.set("k", "on");
    await (await held)();
  });
  await held;
  await other.set("k", "off");
  await mend();
  await eventually(() => stored.length > 2, "the last value is stored");
  assert.deepEqual(stored.slice(0, 3), ["on", "off", "on"]);
});

test("one process's writes of a key keep their order, and a key that changes all the time can be written", async (t) => {
  const [direct, client] = [plain(t), plain(t)];
  const cache = cacheOver(t, client);
  await Promise.all(Array.from({ length: 1_000 }, (_, n) => (n % 2 ? cache.set("busy", n) : cache.delete("busy"))));
  assert.equal(await direct.get("busy"), "999");
  const behind = cache.writeBehind("busy");
  const { sendCommand } = client;
  client.sendCommand = (command, ...rest) => {
    // Past the cache, which would put the client's own command behind the write.
    const change = () => Redis.prototype.sendCommand.call(client, new Command("mset", ["busy", 0, behind.key("k"), 0]));
    if (["set", "delex", "eval"].includes(command.name)) change();
    return sendCommand.call(client, command, ...rest);
  };
  assert.deepEqual([await cache.set("busy", 1), await direct.get("busy")], ["now", "1"]);
  assert.deepEqual([await cache.delete("busy"), await direct.get("busy")], ["now", null]);
  await behind.set("k", 2);
  assert.equal(await direct.get(behind.key("k")), "2");
});

test("a user who may not read versions or the clock still writes", async (t) => {
  await plain(t).acl("SETUSER", "blind", "on", ">secret", "~*", "+@all", "-version", "-time");
  const cache = cacheOver(t, plain(t, { username: "blind", password: "secret" }));
  assert.deepEqual([await cache.set("blind", 1), await cache.get("blind"), await cache.delete("blind")], ["now", 1, "now"]);
  const [behind, direct] = [cache.writeBehind("blind"), plain(t)];
  await behind.set("k", 1);
  behind.run(async () => {});
  await eventually(async () => (await direct.keys("{blind:*")).length === 1, "queue and lease are gone");
});

test("a deferred write is kept after an own write that the log has not told of", (t) => {
  const unanswered = (write) => async ({ cache, hold }, key) => Promise.all([hold(/"first"/).then((deliver) => deliver()), write(cache, key)]);
  const load = (cache, key) => cache.getOrLoad(key, async () => "first");
  const cases = {
    loaded: ({ cache }, key) => load(cache, key),
    "loaded, then set": ({ cache }, key) => load(cache, key).then(() => cache.set(key, "between")),
    "loaded, unanswered": unanswered(load),
    "set, unanswered": unanswered((cache, key) => cache.set(key, "first")),
    "through, unanswered": unanswered((cache, key) => cache.writeThrough(key, "first", async () => {})),
  };
  return each(cases, async (key, first) => {
    const relay = await behindRelay(t, HASTY);
    await become(relay.cache, key, undefined); // so that its log is known
    await relay.deafen();
    await first(relay, key);
    relay.cut();
    assert.equal(await relay.cache.set(key, "second"), "later");
    await relay.mend();
    await settled(relay.cache);
    assert.equal(await plain(t).get(key), '"second"', key);
  });
});

test("a write-through is kept when an earlier own write lands meanwhile", async (t) => {
  const [{ cache, hold, mend }, direct] = [await behindRelay(t, HASTY), plain(t)];
  const loader = heldLoader("loaded");
  const loading = cache.getOrLoad("through", loader.load);
  await eventually(() => loader.calls, "it is being loaded");
  await cache.writeThrough("through", 1, () => Promise.all([loader.release(), loading]));
  assert.equal(await direct.get("through"), "1");
  await Promise.all([cache.set("through", 2), cache.writeThrough("through", 3, async () => {})]);
  assert.equal(await direct.get("through"), "3");
  const [deliver] = await Promise.all([hold(/"first"/), cache.set("through", "first")]);
  await mend();
  await cache.writeThrough("through", 4, deliver);
  assert.equal(await direct.get("through"), "4");
});

test("a write-through that is not kept leaves the value before a deferred write hidden", async (t) => {
  const [{ cache, cut, mend }, direct] = [await behindRelay(t, HASTY), plain(t)];
  await direct.set("hidden", '"old"');
  await become(cache, "hidden", "old");
  const replays = t.mock.method(Recovery.prototype, "due", () => []);
  cut();
  assert.equal(await cache.set("hidden", "deferred"), "later");
  await mend();
  const [reads, remove] = [[], FencedWrite.prototype.delete];
  t.mock.method(FencedWrite.prototype, "delete", async function () {
    reads.push(await cache.get("hidden"));
    return remove.call(this);
  });
  await cache.writeThrough("hidden", "through", () => direct.pexpire("hidden", 600_000));
  assert.deepEqual(reads, [undefined]);
  replays.mock.restore();
  await settled(cache);
  assert.equal(await direct.get("hidden"), null);
});

test("a deferred removal of an absent key counts as a change even if its version is refused", async (t) => {
  const { cache, client, cut, mend } = await behindLine(t, node.port, HASTY);
  const [direct, { sendCommand }] = [plain(t), client];
  let version;
  await cut();
  assert.equal(await cache.delete("vacant"), "later");
  client.sendCommand = (command, ...rest) => {
    if (["multi", "set"].includes(command.name)) [, version] = [client.del("vacant"), client.call("version", "vacant")];
    return sendCommand.call(client, command, ...rest);
  };
  mend();
  await settled(cache);
  assert.equal(await direct.call("set", "vacant", "late", "IFVERSION", await version), null);
});

test("own loads and removals explain no change of another client's", (t) => {
  const cases = { "own load": (cache, key) => cache.getOrLoad(key, async () => 1), "own removal": (cache, key) => cache.delete(key) };
  return each(cases, async (key, first) => {
    const [relay, direct] = [await behindRelay(t, HASTY), plain(t)];
    await become(relay.cache, key, undefined); // so that its log is known
    await relay.deafen();
    await first(relay.cache, key);
    relay.cut();
    assert.equal(await relay.cache.set(key, "older"), "later");
    await direct.set(key, "newer");
    await relay.mend();
    await settled(relay.cache);
    assert.equal(await direct.get(key), null, key);
  });
});

// The log and the key look the same whoever has removed it, and after another's removal the value would be stale.
test("a set behind an unanswered removal is kept only if a record shows the removal as its own", (t) => {
  const cases = {
    "removed late": { isOwn: true, expected: "loaded" },
    "removed by another": { expected: "loaded" },
    "newest, removed late": { newestWins: true, isOwn: true, expected: "second" },
    "newest, removed by another": { newestWins: true, expected: "loaded" },
  };
  return each(cases, async (key, { newestWins = false, isOwn, expected }) => {
    const [direct, { cache, hold, mend }] = [plain(t), await behindRelay(t, { ...HASTY, newestWins })];
    await direct.set(key, '"first"');
    await become(cache, key, "first");
    const [deliver] = await Promise.all([hold(/\n(delex|any)\r/), cache.delete(key)]);
    assert.equal(await cache.set(key, "second"), "later");
    await (isOwn ? deliver() : direct.del(key));
    await mend();
    await settled(cache);
    assert.equal(await cache.getOrLoad(key, async () => "loaded"), expected, key);
  });
});
