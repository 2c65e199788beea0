import { Cluster } from "ioredis";
import { NearCache } from "slotcast-near-cache";
import { createHandlers } from "slotcast-near-cache/next";

// The machine may be busy, and the tests count renders and warnings. An unreachable cluster gets the default timeouts.
const patience = process.env.UNREACHABLE ? undefined : 30_000;
const client = new Cluster([{ host: "127.0.0.1", port: Number(process.env.CACHE_PORT) }], { slotsRefreshTimeout: 30_000 }).on("error", () => {});
const cache = new NearCache(client, { softTimeoutMs: patience, hardTimeoutMs: patience });

// For app/api/progress.
const progress = (globalThis.progress = { cache, calls: 0 });
for (const name of ["set", "read"]) {
  const call = cache[name].bind(cache);
  cache[name] = (...given) => {
    progress.calls++;
    return call(...given).finally(() => progress.calls--);
  };
}

export const handlers = createHandlers(cache, { name: process.env.MODE, timeoutMs: patience });
