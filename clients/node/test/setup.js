// Clients and caches that end with their test.
import { Redis } from "ioredis";
import { NearCache } from "../src/cache.js";
import { eventually, startLine } from "./cluster.js";

/** For those who count reads: a slow machine is to send none past the cache. */
export const PATIENT = { maxStalenessMs: 300_000, softTimeoutMs: 5_000, leaseMs: 30_000 };

/** When one of a test's concurrent cases fails, the others run on, and a hook that they add then is never called. */
function closeAfter(t, close) {
  if (!t.signal?.aborted) return t.after(close);
  close();
  throw new Error("the test has ended");
}

export function during(t, client) {
  client.on("error", () => {}); // each command fails for itself
  closeAfter(t, () => client.disconnect());
  return client;
}

export const clientAt = (t, port, options) => during(t, new Redis(port, "127.0.0.1", { retryStrategy: () => 20, ...options }));

/** With the package's default timeouts. */
export function defaultCacheOver(t, client, options) {
  const cache = new NearCache(client, options);
  closeAfter(t, () => cache.close());
  return cache;
}

export const cacheOver = (t, client, options) => defaultCacheOver(t, client, { ...PATIENT, ...options });

/** Closes a cache and then its client, without waiting for either. */
export function bothDuring(t, { cache, client }) {
  closeAfter(t, () => void cache.close());
  return { cache, client: during(t, client) };
}

/** A cache behind a line of its own. `cut` resolves when its client knows. */
export async function behindLine(t, port, options, clientOptions) {
  const line = await startLine(port);
  t.after(line.cut);
  const client = clientAt(t, line.port, clientOptions);
  if (clientOptions?.enableOfflineQueue === false) await eventually(() => client.status === "ready", "it is connected");
  const cut = () => {
    line.cut();
    return eventually(() => client.status !== "ready", "the client knows of the cut");
  };
  return { client, cache: cacheOver(t, client, options), line, cut, mend: () => line.lead(port) };
}

/** Until a key has this value, from this process. */
export function become(cache, key, expected) {
  const has = () => cache.read(key).then(({ value, source }) => value === expected && source === "near", () => false);
  return eventually(has, `${key} is ${expected}`);
}

/** What an event has said so far, by its first argument. */
export function heard(cache, event) {
  const all = [];
  cache.on(event, (first) => all.push(first));
  return all;
}

/** A loader that brings `value` when it is told to. */
export function heldLoader(value) {
  const held = { calls: 0 };
  const released = new Promise((resolve) => (held.release = () => resolve(value)));
  held.load = () => {
    held.calls++;
    return released;
  };
  return held;
}
