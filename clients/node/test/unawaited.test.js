// A write takes several requests, and what the application does next must not overtake it. Against one node.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { eventually, startNode } from "./cluster.js";
import { behindLine, cacheOver, clientAt } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

test("writes that have begun arrive although cache and client are closed at once", async (t) => {
  const direct = clientAt(t, node.port);
  for (const keyPrefix of ["", "app:"]) {
    for (const steps of [["quit"], ["close"], ["close", "quit"], ["close", "disconnect"]]) {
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
