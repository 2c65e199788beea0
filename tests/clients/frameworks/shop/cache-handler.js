import { Cluster } from "ioredis";
import { NearCache } from "slotcast-near-cache";
import { createHandlers } from "slotcast-near-cache/next";

// The machine may be busy, and the tests count renders and warnings.
const client = new Cluster([{ host: "127.0.0.1", port: Number(process.env.CACHE_PORT) }], { slotsRefreshTimeout: 30_000 });
const cache = new NearCache(client, { softTimeoutMs: 30_000 });
export const handlers = createHandlers(cache, { name: process.env.MODE, timeoutMs: 30_000 });
export default handlers.CacheHandler;
