// The two cache handlers of Next.js: `cacheHandler` for pages, route handlers, `fetch` and `unstable_cache`, and one of `cacheHandlers`
// for "use cache". They share their tags (next_entries.js).
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { accept } from "./drain.js";
import { withoutKeys } from "./errors.js";
import { declarePrefix } from "./hearing.js";
import { Build } from "./next_build.js";
import { Entries } from "./next_entries.js";
import { Pages } from "./next_pages.js";
import { within } from "./within.js";

/** @import { NearCache } from "../index.js" */
/** @import { Handlers, HandlerOptions, UseCacheEntry } from "../next.js" */
/** @import { CacheControl, Lookup } from "./next_build.js" */
/** @import { Attempt } from "./next_pages.js" */
/**
 * `report` gets a failure and what a log may say of it: no keys, which hold paths with their parameters.
 * @typedef {{ cache: NearCache, entries: Entries, attempt: Attempt, report: (error: unknown, text: string) => void,
 *   outsideRender: <T>(call: () => T) => T, revalidate: (tags: string[], profile?: { expire?: number }) => Promise<void> }} Parts
 */
/** `isReplaced`: the render of a later call has ended first. @typedef {{ isReplaced: boolean, writing?: Promise<void> }} SetCall */

/** Reads whose time one request remembers. Beyond them, data counts as old as the request. */
const MAX_READS = 1_000;
/** How long after its start a server delays the end of a revalidation while it prepares its pages. */
const MAX_HOLD_MS = 500;
/** How long the workers of one build share a response that the application did not ask to cache. */
const BUILD_DATA_SECONDS = 3_600;

/** The clock of Next.js's own timestamps. */
const now = () => performance.timeOrigin + performance.now();

/** @param {string} text */
const warn = (text) => console.warn("slotcast's cache handler:", text);

/** @param {NearCache} cache @param {HandlerOptions} [options] @returns {Handlers} */
export function createHandlers(cache, { name = "next", ttlMs = 30 * 86_400_000, timeoutMs = 500, onError } = {}) {
  for (const [option, ms] of Object.entries({ ttlMs, timeoutMs })) {
    if (!Number.isSafeInteger(ms) || ms <= 0) throw new RangeError(`${option} must be a whole number above 0, not ${ms}`);
  }
  declarePrefix(cache, `${name}:`);
  const entries = new Entries(cache, { name, ttlMs, now });
  /** @type {Parts["report"]} */
  const report = (error, text) => (onError ? onError(error) : warn(text));
  // In a render's async context Next.js takes the cache's use of time and randomness for the page's, and aborts the prerender.
  const outsideRender = AsyncLocalStorage.snapshot();
  /** A page can be rendered without the cache, so a failure is a miss. @type {Attempt} */
  const attempt = (call) => outsideRender(() => {
    const caller = { hasGivenUp: false };
    return within("the cluster", call(caller), timeoutMs).catch((error) => {
      caller.hasGivenUp = true;
      report(error, `a read or write has failed, or taken more than ${timeoutMs} ms (${withoutKeys(error)})`);
      return undefined;
    });
  });
  /** @type {Parts["revalidate"]} */
  const revalidate = (tags, profile) => outsideRender(() => entries.revalidate(tags, profile));
  /** @type {Parts} */
  const parts = { cache, entries, attempt, report, outsideRender, revalidate };
  return { CacheHandler: handlerClass(parts), useCacheHandler: useCacheHandler(parts) };
}

/** What all requests of a process share. @param {string} folder @param {Parts} parts */
function openSite(folder, { cache, entries, attempt, report }) {
  const build = new Build(folder, now(), (error) => report(error, error.message));
  // Registered this early, a build learns of a flush before its first server starts.
  const registering = build.isRunning ? attempt(() => accept(cache, entries.history.startOf(build))) : undefined;
  const pages = new Pages(build, { entries, attempt, now });
  entries.history.holdRecords(within("the cluster", accept(cache, pages.prepare()), MAX_HOLD_MS));
  return { build, registering, pages };
}

/** Builds share data and images. @param {string} [kind] */
const isData = (kind) => kind === "FETCH" || kind === "IMAGE";

/** Next.js refreshes data in the background once it is older than `revalidate`. @param {any} entry @param {number | false} [revalidate] */
const asStale = (entry, revalidate) => ({ ...entry, lastModified: now() - ((revalidate || entry.value.revalidate) + 1) * 1_000 });

/** @param {Parts} parts @returns {Handlers["CacheHandler"]} */
function handlerClass(parts) {
  const { cache, entries, attempt, revalidate, outsideRender } = parts;
  /** @type {ReturnType<typeof openSite> | undefined} */
  let site;
  const pages = () => {
    if (!site) throw new Error("slotcast's cache handler needs the Node.js runtime");
    return site.pages;
  };
  const ofBuild = (/** @type {string} */ key) => `build:${site?.build.runId}:${key}`;

  return class CacheHandler {
    /** Next.js makes a handler for each request. */
    #began = now();
    /**
     * Data is loaded after its first read, so an action's earlier revalidation does not void it. Hits count too: they can start a refresh.
     * @type {Map<string, number>}
     */
    #firstReadAt = new Map();

    /** @param {{ serverDistDir?: string }} context */
    constructor({ serverDistDir }) {
      if (serverDistDir !== undefined) site ??= outsideRender(() => openSite(serverDistDir, parts));
    }

    /** @param {string} key @param {Lookup & { tags?: string[], softTags?: string[], revalidate?: number | false }} context */
    async get(key, context) {
      if (!isData(context.kind)) return outsideRender(() => pages().get(key, context));
      if (!this.#firstReadAt.has(key) && this.#firstReadAt.size < MAX_READS) this.#firstReadAt.set(key, now());
      const tags = [...(context.tags ?? []), ...(context.softTags ?? [])];
      const found = await attempt(async () => (await entries.find(`data:${key}`, tags)) ?? (site?.build.isRunning ? entries.find(ofBuild(key), tags) : undefined));
      await site?.registering;
      if (found?.state === "fresh") return found.value;
      return found?.state === "stale" ? asStale(found.value, context.revalidate) : null;
    }

    /** @param {string} key @param {any} value @param {{ tags?: string[], cacheControl?: CacheControl, isImplicitBuildTimeCache?: boolean }} context */
    async set(key, value, context) {
      if (!isData(value?.kind)) return outsideRender(() => accept(cache, pages().set(key, value, context, this.#began)));
      const { tags = [], cacheControl, isImplicitBuildTimeCache } = context;
      const [name, expire] = isImplicitBuildTimeCache ? [ofBuild(key), BUILD_DATA_SECONDS] : [`data:${key}`, cacheControl?.expire];
      const began = this.#firstReadAt.get(key) ?? this.#began;
      await attempt((caller) => entries.set(name, { value, lastModified: Math.floor(now()), cacheControl }, { tags, began, expire, caller }));
    }

    /** @param {string | string[]} tags @param {{ expire?: number }} [profile] */
    async revalidateTag(tags, profile) {
      await revalidate([tags].flat(), profile);
    }

    resetRequestCache() {}
  };
}

/** @param {Parts} parts */
function useCacheHandler({ cache, entries, attempt, revalidate, report }) {
  /** Of each key, the calls of `set` under way, the oldest first. `get` must wait for their renders. @type {Map<string, SetCall[]>} */
  const pending = new Map();
  // Under `next dev` the build's id stays the same when the code is edited between two runs.
  const salt = process.env.NODE_ENV === "development" ? randomUUID() : "";
  /** Keys hold the build's id and all arguments, and can be of any length. @param {string} key */
  const nameOf = (key) => `function:${createHash("sha256").update(salt + key, "utf16le").digest("base64url")}`;

  /** @param {string} key @param {Promise<UseCacheEntry>} rendering @param {SetCall} call */
  async function write(key, rendering, call) {
    const { value, tags, stale, timestamp, expire, revalidate } = await rendering;
    const entry = { value: await buffer(value), tags, stale, timestamp, expire, revalidate };
    if (call.isReplaced) return;
    // Earlier renders are not waited for, because one may never end.
    const calls = pending.get(key) ?? [];
    for (const earlier of calls.slice(0, calls.indexOf(call))) earlier.isReplaced = true;
    await attempt((caller) => entries.set(nameOf(key), entry, { tags, began: timestamp, expire, caller }));
  }

  return {
    /** @param {string} key @param {string[]} softTags */
    async get(key, softTags = []) {
      await pending.get(key)?.at(-1)?.writing;
      const found = await attempt(() => entries.find(nameOf(key), softTags));
      if (!found || found.state === "expired") return undefined;
      return { ...found.value, value: new Blob([found.value.value]).stream(), ...(found.state === "stale" && { revalidate: -1 }) };
    },
    /** @param {string} key @param {Promise<UseCacheEntry>} rendering */
    async set(key, rendering) {
      /** @type {SetCall} */
      const call = { isReplaced: false };
      pending.set(key, [...(pending.get(key) ?? []), call]);
      call.writing = accept(cache, write(key, rendering, call).catch((error) => report(error, `a render has failed (${withoutKeys(error)})`)));
      await call.writing.finally(() => {
        const left = pending.get(key)?.filter((other) => other !== call && !other.isReplaced);
        if (left?.length) pending.set(key, left);
        else pending.delete(key);
      });
    },
    async refreshTags() {}, // the near cache follows them all the time
    getExpiration: async () => Infinity, // tells Next.js to leave soft tags to `get`
    updateTags: revalidate,
    expireTags: (/** @type {string[]} */ ...tags) => revalidate(tags), // its name in Next.js 15
  };
}
