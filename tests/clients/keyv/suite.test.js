// Keyv's own test suite for stores, under Keyv 5 and 6, on one real node.
import { keyvApiTests, keyvIteratorTests, keyvNamespaceTest, keyvValueTests } from "@keyv/test-suite";
import { Keyv as Keyv5 } from "keyv";
import { Keyv as Keyv6 } from "keyv6";
import * as vitest from "vitest";
import { KeyvSlotcast } from "../../../clients/node/src/keyv.js";
import { startNode } from "../../../clients/node/test/cluster.js";
import { assertPairsKeepOrder } from "../../../clients/node/test/keyv_pairs.js";
import { cacheOver, clientAt } from "../../../clients/node/test/setup.js";

const { afterAll, beforeAll, describe, expect, it } = vitest;
const closers = [];
let cache;

beforeAll(async () => {
  const node = await startNode();
  const context = { after: (close) => closers.unshift(close) };
  context.after(node.stop);
  cache = cacheOver(context, clientAt(context, node.port));
});
afterAll(async () => {
  for (const close of closers) await close();
});

/** Some of the suite's tests leave a write behind that they do not await, so each test has keys of its own. */
const store = () => new KeyvSlotcast(cache, { name: expect.getState().currentTestName });

/** The suite is written for Keyv 5. Where it asserts what Keyv 6 has changed for every store, its test is replaced. */
const FOR_KEYV_6 = {
  ".deleteMany([keys]) with nonexistent keys resolves to false": async () => {
    const keyv = new Keyv6({ store: store() });
    await keyv.set("a", 1);
    expect(await keyv.deleteMany(["a", "b"])).toEqual([true, false]);
    expect(await keyv.delete(["a", "b"])).toEqual([false, false]);
  },
};

for (const [major, Keyv, replaced] of [[5, Keyv5, {}], [6, Keyv6, FOR_KEYV_6]]) {
  const runner = { ...vitest, it: (name, body) => it(name, replaced[name] ?? body) };
  for (const part of [keyvApiTests, keyvValueTests, keyvNamespaceTest, keyvIteratorTests]) describe(`Keyv ${major}`, () => part(runner, Keyv, store));
}

for (const options of [{}, { namespace: "pairs", checkExpired: false }, { serialization: false }]) {
  it(`any two calls of Keyv 6 keep their order, with ${JSON.stringify(options)}`, () => assertPairsKeepOrder(new Keyv6({ store: store(), ...options })));
}
