// usage: SENTINELS=host:port,... node sentinels.mjs ioredis|node-redis    At the master that these name, as ../failover.py wants a loop.
import { Redis } from "ioredis";
import { createSentinel } from "redis";
import { eventually, loop } from "./tests.mjs";

const library = process.argv[2];
const [name, key] = ["mymaster", `sentinel:${library}`];
const sentinels = process.env.SENTINELS.split(",").map((node) => ({ host: node.split(":")[0], port: Number(node.split(":")[1]) }));
const client = library === "ioredis" ? new Redis({ name, sentinels }) : createSentinel({ name, sentinelRootNodes: sentinels });
client.on("error", () => {}); // it connects again by itself
if (library !== "ioredis") await client.connect();
const call = (...words) => (library === "ioredis" ? client.call(...words) : client.sendCommand(false, words));

const acknowledged = [];

async function step(turn) {
  await call("SADD", key, String(turn));
  acknowledged.push(String(turn));
  return (await call("SISMEMBER", key, String(turn))) ? null : `${turn} is not found after it was added`;
}

await loop(step, async () => {
  await eventually(() => step(-1).then(() => true, () => false), "it has found the next master", 30_000);
  const found = new Set(await call("SMEMBERS", key));
  return acknowledged.filter((turn) => !found.has(turn)).map((turn) => `${turn} is gone`);
});
