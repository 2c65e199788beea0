// node-redis's `client.json` and `client.bf` in both protocols, on a single node (NODE) or a cluster (CLUSTER_NODE).
import { deepStrictEqual as equal, ok, rejects } from "node:assert";
import { createClient, createCluster, RESP_TYPES } from "redis";

const url = `redis://${process.env.NODE ?? process.env.CLUSTER_NODE}`;
const connect = (options) => (process.env.NODE ? createClient({ url, ...options }) : createCluster({ rootNodes: [{ url }], ...options })).connect();
const LAMP = { name: "lamp", price: 19.5, stock: 3, sold: false, tags: ["desk"], maker: { name: "Lumière", city: null } };

// Each gets a key of its own. Longer keys that begin with it are in the same slot.
const tests = {
  async "a document is set, read and deleted"({ json }, key) {
    equal(await json.set(key, "$", LAMP, { condition: "XX" }), null);
    equal(await json.set(key, "$", LAMP, { condition: "NX" }), "OK");
    equal(await json.get(key), LAMP);
    equal(await json.get(key, { path: ".maker.name" }), "Lumière");
    equal(await json.get(key, { path: ["$..name", "$.absent"] }), { "$..name": ["lamp", "Lumière"], "$.absent": [] });
    equal(await json.type(key), "object");
    equal(await json.type(key, { path: "$.*" }), ["string", "number", "integer", "boolean", "array", "object"]);
    ok((await json.debugMemory(key)) > 0);
    equal(await json.forget(key, { path: "$..name" }), 2);
    equal(await json.del(key), 1);
    equal(await json.get(key), null);
  },

  async "scalars and objects are edited"({ json }, key) {
    await json.set(key, "$", LAMP);
    equal(await json.numIncrBy(key, "$['stock','name']", 2), [5, null]);
    equal(await json.numMultBy(key, "$.price", 0.5), [9.75]);
    equal(await json.toggle(key, "$.sold"), [1]);
    equal(await json.strAppend(key, "shade", { path: "$.name" }), [9]);
    equal(await json.strLen(key, { path: ".name" }), 9);
    equal(await json.merge(key, "$.maker", { city: null, since: 1895 }), "OK");
    equal(await json.objKeys(key, { path: "$.maker" }), [["name", "since"]]);
    equal(await json.objLen(key), 6);
    equal(await json.clear(key, { path: "$.maker" }), 1);
    equal(await json.get(key), { name: "lampshade", price: 9.75, stock: 5, sold: true, tags: ["desk"], maker: {} });
  },

  async "arrays are edited"({ json }, key) {
    await json.set(key, "$", [1]);
    equal(await json.arrAppend(key, "$", 3, { size: 4 }), [3]);
    equal(await json.arrInsert(key, "$", 1, "two"), [4]);
    equal(await json.arrIndex(key, "$", 3), [2]);
    equal(await json.get(key, { path: "$[?(@.size > 3)]" }), [{ size: 4 }]);
    equal(await json.arrPop(key, { path: "$" }), [{ size: 4 }]);
    equal(await json.arrTrim(key, "$", 1, 2), [2]);
    equal(await json.arrLen(key), 2);
    equal(await json.get(key), ["two", 3]);
  },

  async "several documents are set and read at once"({ json }, key) {
    equal(await json.mSet([1, 2].map((id) => ({ key: key + id, path: "$", value: { id } }))), "OK");
    equal(await json.mGet([key + 1, key, key + 2], "$.id"), [[1], null, [2]]);
  },

  async "a filter knows its items"({ bf }, key) {
    equal(await bf.reserve(key, 0.001, 100, { EXPANSION: 4 }), "OK");
    equal(await bf.add(key, "a"), true);
    equal(await bf.mAdd(key, ["a", "b"]), [false, true]);
    equal(await bf.insert(key, ["c"], { NOCREATE: true }), [true]);
    equal(await bf.exists(key, "b"), true);
    equal(await bf.mExists(key, ["c", "d"]), [true, false]);
    equal(await bf.card(key), 3);
    const { Size, ...info } = await bf.info(key);
    ok(Size > 0);
    equal(info, { Capacity: 100, "Number of filters": 1, "Number of items inserted": 3, "Expansion rate": 4 });
  },

  async "a filter is copied in chunks"(client, key) {
    const { bf } = client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer });
    const items = Array.from({ length: 500 }, (_, number) => `item ${number}`);
    await bf.insert(key, items.slice(0, 250), { CAPACITY: 50 });
    for (let part = await bf.scanDump(key, 0); part.iterator !== 0; part = await bf.scanDump(key, part.iterator)) {
      equal(await bf.loadChunk(`${key}copy`, part.iterator, part.chunk), "OK");
    }
    equal(await bf.mExists(`${key}copy`, items), await bf.mExists(key, items));
    equal(await bf.card(`${key}copy`), await bf.card(key));
  },

  async "both types take part in a transaction"(client, key) {
    const transaction = client.multi().json.set(key, "$", LAMP).json.numIncrBy(key, "$.stock", -1).bf.add(`${key}seen`, "lamp");
    equal(await transaction.type(key).type(`${key}seen`).exec(), ["OK", [2], true, "ReJSON-RL", "MBbloom--"]);
  },

  async "errors reach the caller"({ json, bf }, key) {
    await rejects(json.set(key, "$.name", "lamp"), /root/);
    await rejects(bf.info(key), /not found/);
    await bf.reserve(key, 0.001, 1, { NONSCALING: true });
    await rejects(bf.reserve(key, 0.001, 1), /item exists/);
    await bf.add(key, "a");
    await rejects(bf.add(key, "b"), /is full/);
    await rejects(json.get(key), /wrong/i);
  },
};

for (const RESP of [2, 3]) {
  const client = await connect({ RESP });
  for (const [name, test] of Object.entries(tests)) {
    const key = `{${name} ${RESP}}`;
    try {
      await test(client, key);
      console.log(`ok - RESP${RESP}, ${name}`);
    } catch (error) {
      process.exitCode = 1;
      console.log(`not ok - RESP${RESP}, ${name}: ${String(error.stack).replaceAll("\n", " ")}`);
    }
    // Other clients' tests share the cluster.
    await client.del(["", "1", "2", "copy", "seen"].map((suffix) => key + suffix));
  }
  client.destroy();
}
