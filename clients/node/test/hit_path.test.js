// `get` and `getOrLoad` take a short cut for hits, and still behave as `read` does.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster } from "ioredis";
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
