// The short cuts that hits take change no result.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "ioredis";
import { distinctInOrder } from "../src/keys.js";
import { cacheOver } from "./setup.js";

const unconnected = (t) => cacheOver(t, new Cluster([], { lazyConnect: true }));
const load = async () => "loaded";

test("a replaced read gets the calls of get and getOrLoad", async (t) => {
  const cache = unconnected(t);
  t.mock.method(cache, "read", async (...args) => ({ value: args, source: "near" }));
  assert.deepEqual(await cache.get("a"), ["a"]);
  assert.deepEqual(await cache.getOrLoad("a", load, { ttlMs: 1 }), ["a", load, { ttlMs: 1 }]);
});

test("a key that has no text rejects, and does not throw", async (t) => {
  const cache = unconnected(t);
  for (const method of ["get", "getOrLoad", "read"]) await assert.rejects(cache[method](Object.create(null), load), TypeError);
});

test("tags are ordered by their bytes, with and without surrogates", () => {
  assert.deepEqual(distinctInOrder(["\uffff", "é", Buffer.from("b"), "ab", "b", "a"]), ["a", "ab", "b", "é", "\uffff"]);
  assert.deepEqual(distinctInOrder(["\u{10000}", "\uffff", Buffer.of(0x80)]), [Buffer.of(0x80), "\uffff", "\u{10000}"]);
});
