// The order of direct calls on a store that Keyv 6 has, of those mixed with Keyv's, and of both in a bundle. On one real node.
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { Keyv, KeyvHooks } from "keyv6";
import { build } from "rolldown";
import { afterAll, beforeAll, expect, it } from "vitest";
import { KeyvSlotcast } from "../../../clients/node/src/keyv.js";
import { startNode } from "../../../clients/node/test/cluster.js";
import { asObject, asText, assertInOrder, callsOf, pairsOf, readsBehindKeyv, sequencesOf } from "../../../clients/node/test/keyv_sequences.js";
import { cacheOver, clientAt } from "../../../clients/node/test/setup.js";

const closers = [];
const context = { after: (close) => closers.unshift(close) };
let node;

beforeAll(async () => {
  node = await startNode();
  context.after(node.stop);
});
afterAll(async () => {
  for (const close of closers) await close();
});

const newStore = (Store = KeyvSlotcast) => new Store(cacheOver(context, clientAt(context, node.port)), { name: expect.getState().currentTestName });
const ordered = (sequences) => sequences.filter((names) => !readsBehindKeyv(names));

it("any two calls keep their order, on Keyv 6 or on its store", async () => {
  const store = newStore();
  const calls = { ...callsOf("keyv", new Keyv({ store })), ...callsOf("store", store, "a", asText) };
  await assertInOrder(calls, ordered(pairsOf(calls)));
});

it("long sequences keep their order under Keyv 6 without a serializer, also on the bridge that is its `store`", async () => {
  const store = newStore();
  const keyv = new Keyv({ store, namespace: "long", serialization: false });
  const direct = { ...callsOf("store", store, "a", asObject), ...callsOf("store.bridge", keyv.store, "a", asObject) };
  const through = { ...callsOf("keyv", keyv), "keyv.getRaw": () => keyv.getRaw("a"), "keyv.setRaw": (value) => keyv.setRaw("a", { value }) };
  const calls = { ...through, ...direct };
  await assertInOrder(calls, [...sequencesOf(direct, 15, 8), ...sequencesOf(through, 15, 8), ...ordered(sequencesOf(calls, 60, 5))]);
});

it("calls keep their order if a subclass of the store awaits before it calls the inherited method", async () => {
  class Awaiting extends KeyvSlotcast {}
  for (const method of ["get", "set", "delete"]) {
    Awaiting.prototype[method] = async function (...given) {
      await undefined;
      return KeyvSlotcast.prototype[method].apply(this, given);
    };
  }
  const store = newStore(Awaiting);
  const keyv = new Keyv({ store });
  for (const all of [callsOf("keyv", keyv), callsOf("store", store, "a", asText)]) {
    // Whether the key existed is asked through the subclass's `get`, which comes too late.
    const withoutResult = (call) => () => call().then(() => undefined);
    const named = Object.entries(all).filter(([name]) => /\.(get|has|set|delete)$/.test(name));
    const calls = Object.fromEntries(named.map(([name, call]) => [name, name.endsWith("delete") ? withoutResult(call) : call]));
    await assertInOrder(calls, [...pairsOf(calls), ...sequencesOf(calls, 30, 4)]);
  }
});

it("the calls that a hook of Keyv 6 makes on the store keep their order", async () => {
  const store = newStore();
  const keyv = new Keyv({ store });
  let inHook;
  keyv.onHook(KeyvHooks.AFTER_SET, () => (inHook = Promise.all([store.delete("b"), store.set("b", "new"), store.get("b")])));
  await keyv.set("a", 1);
  expect(await inHook).toEqual([false, true, "new"]);
});

it("the order holds in a minified bundle, under Keyv 5 and 6 and their subclasses", async () => {
  const folder = mkdtempSync(join(tmpdir(), "slotcast-bundle-"));
  context.after(() => rmSync(folder, { recursive: true }));
  const file = join(folder, "bundle.cjs");
  await build({ input: fileURLToPath(new URL("application.js", import.meta.url)), platform: "node", output: { file, format: "cjs", minify: true } });
  const bundle = createRequire(import.meta.url)(file);
  for (const BundledKeyv of [...Object.values(bundle.keyvs), ...Object.values(bundle.subclasses)]) {
    const service = new bundle.Service(BundledKeyv, newStore(bundle.KeyvSlotcast));
    const calls = { ...bundle.callsOf("keyv", service.keyv), ...bundle.callsOf("store", service.store, "a", asText) };
    const writes = Object.fromEntries(Object.entries(calls).filter(([name]) => /\.(set|setMany|delete|deleteMany)$/.test(name)));
    await assertInOrder(calls, pairsOf(writes));
    await service.set("a", "new");
    expect(await service.store.get("a")).toBe("new");
  }
});
