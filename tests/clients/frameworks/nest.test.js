// The Keyv store in two NestJS applications, each with a client and a near cache of its own, and under Keyv 6, which wraps stores.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { CACHE_MANAGER, CacheInterceptor, CacheModule } from "@nestjs/cache-manager";
import { Controller, Get, Module, UseInterceptors } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { Cluster } from "ioredis";
import { Keyv } from "keyv6";
import { NearCache } from "slotcast-near-cache";
import { KeyvSlotcast } from "slotcast-near-cache/keyv";
import { eventually, startCluster } from "../../../clients/node/test/cluster.js";

let cluster;
let price = 1;
const closers = [];

before(async () => (cluster = await startCluster()));
after(async () => {
  for (const close of closers.reverse()) await close();
  await cluster.stop();
});

function connect() {
  const client = new Cluster([{ host: "127.0.0.1", port: cluster.port }], { slotsRefreshTimeout: 30_000 });
  const cache = new NearCache(client, { softTimeoutMs: 30_000 }); // the machine may be busy
  closers.push(() => client.disconnect(), () => cache.close());
  return cache;
}

/** JavaScript has no decorators, so they are called. */
async function start() {
  class Prices {
    find() {
      return { price };
    }
  }
  Get("price")(Prices.prototype, "find", Object.getOwnPropertyDescriptor(Prices.prototype, "find"));
  Reflect.decorate([Controller(), UseInterceptors(CacheInterceptor)], Prices);
  class Shop {}
  Module({ imports: [CacheModule.register({ stores: [new KeyvSlotcast(connect())], ttl: 600_000 })], controllers: [Prices] })(Shop);
  const application = await NestFactory.create(Shop, { logger: false });
  await application.listen(0, "127.0.0.1");
  closers.push(() => application.close());
  const address = await application.getUrl();
  const caches = (wanted) => {
    const isCached = async () => {
      const response = await fetch(`${address}/price`);
      return (await response.json()).price === wanted && response.headers.get("x-cache") === "HIT";
    };
    return eventually(isCached, `the price ${wanted} is cached`);
  };
  return { manager: application.get(CACHE_MANAGER), caches };
}

test("NestJS shares cached responses, and del and clear reach the other application", async () => {
  const [one, other] = [await start(), await start()];
  await one.caches(1);
  price = 2;
  await other.caches(1); // only the cluster still knows that
  await one.manager.del("/price");
  await other.caches(2);
  price = 3;
  await other.manager.clear();
  await one.caches(3);
});

test("Keyv 6 passes on times to live and namespaces", async () => {
  const cache = connect();
  const [one, other] = ["one", "other"].map((namespace) => new Keyv({ store: new KeyvSlotcast(cache), namespace }));
  assert.deepEqual(await one.setMany([{ key: "a", value: 1 }, { key: "b", value: 2, ttl: 600_000 }]), [true, true]);
  await other.set("a", 3, 3_600_000);
  assert.deepEqual(await one.getMany(["a", "b", "c"]), [1, 2, undefined]);
  await one.clear();
  assert.deepEqual([await one.get("a"), await other.get("a")], [undefined, 3]);
  const client = new Cluster([{ host: "127.0.0.1", port: cluster.port }], { slotsRefreshTimeout: 30_000 });
  closers.push(() => client.disconnect());
  assert.equal(Math.round((await client.ttl("keyv:other:a")) / 3_600), 1);
});
