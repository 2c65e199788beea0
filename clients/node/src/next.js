// The two cache handlers of Next.js: `cacheHandler` for pages, route handlers, `fetch` and `unstable_cache`, and one of `cacheHandlers`
// for "use cache". They share their tags (next_entries.js).
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { Entries } from "./next_entries.js";
import { within } from "./within.js";

/** @import { NearCache } from "../index.js" */
/** @import { Handlers, HandlerOptions, UseCacheEntry } from "../next.js" */
/** @typedef {Pick<Entries, "get" | "set" | "revalidate">} Store */

const TAGS_HEADER = "x-next-cache-tags";

/** The clock of Next.js's own timestamps. */
const now = () => performance.timeOrigin + performance.now();

/** @param {unknown} error */
const warn = (error) => console.warn("slotcast's cache handler:", error instanceof Error ? error.message : error);

/** @param {NearCache} cache @param {HandlerOptions} [options] @returns {Handlers} */
export function createHandlers(cache, { name = "next", ttlMs = 30 * 86_400_000, timeoutMs = 500, onError = warn } = {}) {
  for (const [option, ms] of Object.entries({ ttlMs, timeoutMs })) {
    if (!Number.isSafeInteger(ms) || ms <= 0) throw new RangeError(`${option} must be a whole number above 0, not ${ms}`);
  }
  const entries = new Entries(cache, { name, ttlMs, now });
  // In a render's async context Next.js takes the cache's use of time and randomness for the page's, and aborts the prerender.
  const outsideRender = AsyncLocalStorage.snapshot();
  /** A page can be rendered without the cache, so a failure is a miss. @param {() => Promise<unknown>} call */
  const attempt = (call) => outsideRender(() => within("the cluster", call(), timeoutMs).catch((error) => void onError(error)));
  /** @type {Store} */
  const store = {
    get: (key, tags) => attempt(() => entries.get(key, tags)),
    set: async (key, value, about) => void (await attempt(() => entries.set(key, value, about))),
    revalidate: (tags) => outsideRender(() => entries.revalidate(tags)),
  };
  return { CacheHandler: handlerClass(store), useCacheHandler: useCacheHandler(store, onError) };
}

/** @param {Store} store @returns {Handlers["CacheHandler"]} */
function handlerClass(store) {
  /** @type {string | undefined} */
  let buildId;

  return class CacheHandler {
    /** Next.js makes a handler for each request. */
    #began = now();
    #folder;

    /** @param {{ serverDistDir?: string }} context */
    constructor({ serverDistDir }) {
      this.#folder = serverDistDir;
    }

    /** @param {string} key @param {{ kind?: string, tags?: string[], softTags?: string[] }} context */
    async get(key, { kind, tags = [], softTags = [] }) {
      return (await store.get(this.#key(key, kind), [...tags, ...softTags])) ?? null;
    }

    /** @param {string} key @param {any} value @param {{ tags?: string[], cacheControl?: { expire?: number } }} context */
    async set(key, value, { tags = [], cacheControl }) {
      const ofResponse = value?.headers?.[TAGS_HEADER]?.split(",") ?? [];
      const about = { tags: [...tags, ...ofResponse], began: this.#began, expire: cacheControl?.expire };
      await store.set(this.#key(key, value?.kind), { value, lastModified: Math.floor(now()), cacheControl }, about);
    }

    /** @param {string | string[]} tags */
    async revalidateTag(tags) {
      await store.revalidate([tags].flat());
    }

    resetRequestCache() {}

    /** A page names the scripts of its build, so builds share only data and images. @param {string} key @param {string} [kind] */
    #key(key, kind) {
      if (kind === "FETCH" || kind === "IMAGE") return `data:${key}`;
      if (this.#folder === undefined) throw new Error("slotcast's cache handler needs the Node.js runtime");
      buildId ??= readFileSync(join(this.#folder, "../BUILD_ID"), "utf8").trim();
      return `page:${buildId}:${key}`;
    }
  };
}

/** @param {Store} store @param {(error: unknown) => void} onError @returns {Handlers["useCacheHandler"]} */
function useCacheHandler(store, onError) {
  /** Entries that are still being rendered, for which `get` must wait: one for each call of `set` under way. @type {Map<string, Promise<void>>} */
  const pending = new Map();
  /** Keys hold the build's id and all arguments, and can be of any length. @param {string} key */
  const nameOf = (key) => `function:${createHash("sha256").update(key, "utf16le").digest("base64url")}`;

  /** @param {string} key @param {Promise<UseCacheEntry>} rendering */
  async function write(key, rendering) {
    const { value, tags, stale, timestamp, expire, revalidate } = await rendering;
    const entry = { value: await buffer(value), tags, stale, timestamp, expire, revalidate };
    await store.set(nameOf(key), entry, { tags, began: timestamp, expire });
  }

  return {
    async get(key, softTags = []) {
      await pending.get(key);
      const entry = await store.get(nameOf(key), softTags);
      return entry && { ...entry, value: new Blob([entry.value]).stream() };
    },
    async set(key, rendering) {
      const writing = write(key, rendering).catch(onError);
      pending.set(key, writing);
      await writing;
      if (pending.get(key) === writing) pending.delete(key);
    },
    async refreshTags() {}, // the near cache follows them all the time
    getExpiration: async () => Infinity, // tells Next.js to leave soft tags to `get`
    updateTags: (tags) => store.revalidate(tags),
  };
}
