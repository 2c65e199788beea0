// usage: NODE=host:port OTHER_NODE=host:port node keyv_cache.mjs    Keyv's Redis store: one instance writes, one at another node reads.
// As ../failover.py wants a loop. setMany, hasMany and deleteMany are transactions over unrelated keys.
import { isDeepStrictEqual } from "node:util";
import { createKeyv } from "@keyv/redis";
import { loop } from "./tests.mjs";

const open = (node) => createKeyv(`redis://${node}/0`, { namespace: "keyv", throwOnErrors: true });
const writer = open(process.env.NODE);
const reader = open(process.env.OTHER_NODE);
const keys = Array.from({ length: 10 }, (_, number) => `page:${number}`);

await loop(async (turn) => {
  await writer.setMany(keys.map((key) => ({ key, value: turn, ttl: 300_000 })));
  const values = await reader.getMany(keys);
  await writer.deleteMany(keys);
  const found = [values, await reader.hasMany(keys)];
  const expected = [keys.map(() => turn), keys.map(() => false)];
  return isDeepStrictEqual(found, expected) ? null : `turn ${turn} finds ${JSON.stringify(found)}`;
});
