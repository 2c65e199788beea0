// usage: NODE=host:port node products.mjs    The example service with `new Redis()`, as failover.py wants a loop.
// The service hides a cache that fails to read or to keep, so the loop insists on a hit.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createApp } from "../../examples/products-api/src/app.js";
import { openCache } from "../../examples/products-api/src/cache.js";
import { openDatabase } from "../../examples/products-api/src/database.js";
import { request } from "../../examples/products-api/src/visitors.js";
import { loop } from "./programs/tests.mjs";

const PRODUCTS = 30;
const database = openDatabase(":memory:");
database.fill((insert) => {
  insert("categories", [1, "all"]);
  for (let id = 1; id <= PRODUCTS; id++) insert("products", [id, 1, `product ${id}`, "", 0]);
});
const server = createApp(database, openCache(process.env.NODE)).listen(0, "127.0.0.1");
await once(server, "listening");

await loop(async (turn) => {
  const url = `http://127.0.0.1:${server.address().port}/products/${1 + (turn % PRODUCTS)}`;
  assert.equal((await request(url, "PUT", { name: "changed", price_cents: turn })).status, 204);
  for (const expected of ["miss", "hit"]) {
    const { status, cache, body } = await request(url);
    assert.deepEqual([status, cache, body.price_cents], [200, expected, turn]);
  }
});
