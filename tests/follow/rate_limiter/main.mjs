// Limits requests with rate-limiter-flexible's Valkey store.
//
//   node main.mjs plain|cluster PORT USER...
//
// At the start and at each SIGUSR2, every user asks for one point. Each round prints a line of JSON: the points that each has
// used, negative once it is refused.
import Valkey from "iovalkey";
import { RateLimiterRes, RateLimiterValkey } from "rate-limiter-flexible";

const [kind, port, ...users] = process.argv.slice(2);
const address = { host: "127.0.0.1", port: Number(port) };
const storeClient = kind === "cluster" ? new Valkey.Cluster([address]) : new Valkey(address);
const limiter = new RateLimiterValkey({ storeClient, points: 4, duration: 3600 });

async function consume(user) {
  try {
    return (await limiter.consume(user)).consumedPoints;
  } catch (refusal) {
    if (!(refusal instanceof RateLimiterRes)) throw refusal;
    return -refusal.consumedPoints;
  }
}

async function round() {
  console.log(`round ${JSON.stringify(await Promise.all(users.map(consume)))}`);
}

process.on("SIGUSR2", round);
await round();
