// A write takes several requests, and what the application does next must not overtake it. Against one node.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually, startNode } from "./cluster.js";
import { become, behindLine, cacheOver, clientAt, heard } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

test("writes that have begun arrive although cache and client are closed at once", async (t) => {
  const direct = clientAt(t, node.port);
  for (const keyPrefix of ["", "app:"]) {
    for (const steps of [["quit"], ["disconnect"], ["disconnect", "close"], ["close"], ["close", "quit"], ["close", "disconnect"]]) {
      const client = clientAt(t, node.port, { keyPrefix });
      const cache = cacheOver(t, client);
      await cache.setMany([["gone", 0], ["kept", 0]]);
      const writes = [cache.delete("gone"), cache.set("kept", 1), cache.set("kept", 2), cache.writeBehind("b").set("k", 1)];
      await Promise.all([...writes, ...steps.map((step) => (step === "close" ? cache : client)[step]())]);
      assert.deepEqual(await direct.mget(`${keyPrefix}gone`, `${keyPrefix}kept`), [null, "2"], `${keyPrefix}${steps}`);
      if (steps.at(-1) !== "close") await eventually(() => client.status === "end", "the client has ended");
    }
  }
});

test("a write that is never answered does not keep its client open", async (t) => {
  const { cache, client, line } = await behindLine(t, node.port, { hardTimeoutMs: Infinity }, { disconnectTimeout: 0 });
  await cache.get("silent");
  line.hush();
  const failing = assert.rejects(cache.set("silent", 1));
  cache.close();
  client.disconnect();
  await eventually(() => client.status === "end", "the client has ended");
  await failing;
});

test("close finishes deferred writes, or reports each", async (t) => {
  const direct = clientAt(t, node.port);
  for (const isBack of [true, false]) {
    await direct.mset("closing:gone", 0, "closing:set", 0);
    const { cache, client, cut, mend } = await behindLine(t, node.port, { hardTimeoutMs: 1_000 }, { maxRetriesPerRequest: null });
    const errors = heard(cache, "error");
    const ended = {};
    cache.on("ended", (key, how) => (ended[key] = how));
    await become(cache, "closing:set", 0);
    await cut();
    assert.deepEqual(await Promise.all([cache.delete("closing:gone"), cache.set("closing:set", 1)]), ["later", "later"]);
    if (isBack) await Promise.all([mend(), client.ping()]);
    await cache.close();
    const how = isBack ? "recovered" : "dropped";
    assert.deepEqual(ended, { "closing:gone": how, "closing:set": how });
    assert.equal(errors.length, isBack ? 0 : 2);
    assert.deepEqual(await direct.mget("closing:gone", "closing:set"), isBack ? [null, "1"] : ["0", "0"]);
  }
});

test("close waits for a write-through and a batch that have begun", async (t) => {
  const cache = cacheOver(t, clientAt(t, node.port, { keyPrefix: "begun:" }));
  cache.writeThrough("through", 1, () => sleep(50));
  cache.batch((batch) => sleep(50).then(() => batch.set("batch", 2)));
  await cache.close();
  assert.deepEqual(await clientAt(t, node.port).mget("begun:through", "begun:batch"), ["1", "2"]);
});

test("a miss comes after the writes that began before it", async (t) => {
  const cache = cacheOver(t, clientAt(t, node.port));
  assert.deepEqual(await Promise.all([cache.set("new", 1), cache.get("new")]), ["now", 1]);
  await cache.set("old", 1);
  assert.deepEqual(await Promise.all([cache.delete("old"), cache.getOrLoad("old", async () => 2)]), ["now", 2]);
});

test("writes take no transactions, which a cluster would commit one by one", async (t) => {
  const [client, names] = [clientAt(t, node.port), new Set()];
  const [cache, { sendCommand }] = [cacheOver(t, client, { maxIntents: 0 }), client];
  await client.ping();
  client.sendCommand = (command, ...rest) => {
    names.add(command.name);
    return sendCommand.call(client, command, ...rest);
  };
  await cache.set("{tag}0", 1);
  await cache.writeThrough("{tag}1", 1, async () => {});
  await Promise.all(Array.from({ length: 100 }, (_, n) => cache.delete(`{tag}${n}`)));
  assert.deepEqual([...names].sort(), ["del", "delex", "set", "version"]);
  assert.deepEqual(await client.keys("{tag}*"), []);
});
