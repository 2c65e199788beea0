// Pages and route handlers' responses: the cluster's entry, or else the build's while the cluster shows that it is still valid.
// Anything else is a miss, except for the few pages that Next.js does not render on a miss.
import { serialize } from "node:v8";
import { LRUCache } from "lru-cache";
import { isRefused } from "./errors.js";
import { STALE_TAG, pathOf } from "./next_build.js";

/** @import { Build, CacheControl, Lookup, Page } from "./next_build.js" */
/** @import { Caller, Entries, Found } from "./next_entries.js" */
/** @typedef {<T>(call: (caller: Caller) => Promise<T>) => Promise<T | undefined>} Attempt Reports a failure or a timeout, and gives undefined then. */

const TAGS_HEADER = "x-next-cache-tags";
/** The limit of each of the two sets of pages that a process keeps outside the near cache. */
const MAX_BYTES = 32 << 20;
/** Prerendered pages whose tags get their keys ahead of use, and how many pages at a time. */
const MAX_PREPARED = 10_000;
const PREPARED_AT_ONCE = 16;

/** @returns {LRUCache<string, Page>} */
const pageCache = () => new LRUCache({ maxSize: MAX_BYTES, sizeCalculation: (page) => serialize(page).length });

/** The kind of lookup that finds a value. @param {any} value @returns {string} */
const kindOf = (value) => (!value || value.kind === "REDIRECT" ? "PAGES" : value.kind);

/** @param {any} value @returns {string[]} */
const tagsOf = (value) => value?.headers?.[TAGS_HEADER]?.split(",") ?? [];

/** @param {any} value @param {string[]} tags */
const withTags = (value, tags) => ({ ...value, headers: { ...value.headers, [TAGS_HEADER]: tags.join() } });

/** A tag of the prerendered page alone, so that it does not return when a later render is evicted. @param {string} key */
const replacedTag = (key) => `_N_T_replaced:${pathOf(key)}`;

/**
 * An empty shell without the cached data in it, so that no revalidation concerns it. Its state is `length:React's state`, followed
 * by that data.
 * @param {any} shell
 */
function withoutData(shell) {
  const end = shell.postponed.indexOf(":") + 1 + parseInt(shell.postponed);
  return { ...withTags(shell, []), postponed: `${shell.postponed.slice(0, end)}null`, segmentData: new Map() };
}

export class Pages {
  #build;
  #entries;
  #attempt;
  #now;
  #prerendered = pageCache();
  /** The last render that this process has seen of each page whose miss would be a 404. */
  #latest = pageCache();
  /** Values that stood in for a miss. If the render fails, Next.js stores the previous value as a new one. @type {WeakSet<object>} */
  #substitutes = new WeakSet();
  /** @type {Promise<unknown> | undefined} */
  #preparing;

  /** @param {Build} build @param {{ entries: Entries, attempt: Attempt, now: () => number }} parts */
  constructor(build, { entries, attempt, now }) {
    this.#build = build;
    this.#entries = entries;
    this.#attempt = attempt;
    this.#now = now;
  }

  /**
   * Creates the keys of the prerendered pages' tags, in the background. Without its key a tag is judged by its bucket, so the
   * revalidations of other tags would soon void every page that nobody has asked for yet.
   */
  async prepare() {
    if (this.#preparing || !this.#build.hasPages) return;
    const [build, entries] = [this.#build, this.#entries];
    const create = async (/** @type {string} */ path) => entries.createTags([...tagsOf(await build.metadata(path)), replacedTag(path)]);
    const createAll = async () => {
      const paths = build.paths().slice(0, MAX_PREPARED);
      while (paths.length) await Promise.all(paths.splice(0, PREPARED_AT_ONCE).map(create));
    };
    // Reads report a failing cluster, and the first that succeeds starts this again.
    const retry = () => void (this.#preparing = undefined);
    this.#preparing = entries.history.startOf(build).then((builtAt) => (builtAt === null ? retry() : entries.history.prepareOnce(build, createAll)))
      .catch((error) => isRefused(error) || retry());
    await this.#preparing;
  }

  /** @param {string} key @param {Lookup} lookup @returns {Promise<Page | null>} */
  async get(key, lookup) {
    // The page of `fallback: true` holds no data, and only the build renders it.
    if (lookup.kind === "PAGES" && lookup.isFallback) return (await this.#fromBuild(key, lookup)) ?? null;
    const { value: page, state } = (await this.#attempt(() => this.#find(key, lookup))) ?? {};
    if (page?.cacheControl) this.#build.setLifetime(key, page.cacheControl);
    if (state === "fresh") return page;
    const shell = await this.#emptyShell(key, lookup);
    if (shell) return { value: withoutData(shell), lastModified: Math.floor(this.#now()) };
    if (state === "stale" && this.#build.enableStaleTag()) return { ...page, value: withTags(page.value, [...tagsOf(page.value), STALE_TAG]) };
    return this.#miss(key, lookup);
  }

  /** @param {string} key @param {any} value @param {Lookup & { tags?: string[], cacheControl?: CacheControl }} context @param {number} began */
  async set(key, value, context, began) {
    if (this.#substitutes.has(value)) return;
    const { cacheControl } = context;
    const tags = tagsOf(value).filter((tag) => tag !== STALE_TAG);
    const page = { value: tags.length ? withTags(value, tags) : value, lastModified: Math.floor(this.#now()), cacheControl };
    const replaceBuilt = async () => {
      const built = await this.#fromBuild(key, { kind: kindOf(value), ...context });
      if (built && (built.value || value)) await this.#entries.revalidate([replacedTag(key)]);
    };
    this.#remember(key, page);
    await this.#attempt((caller) => Promise.all([
      this.#entries.set(this.#nameOf(key), page, { tags: [...(context.tags ?? []), ...tags], began, expire: cacheControl?.expire, caller }),
      replaceBuilt(),
    ]));
  }

  /** @param {string} key @param {Lookup} lookup @returns {Promise<Found | undefined>} */
  async #find(key, lookup) {
    // Every read checks the registration, so that this server notices its loss whichever pages it serves.
    const [found, builtAt] = await Promise.all([
      this.#entries.find(this.#nameOf(key), []),
      this.#build.hasPages ? this.#entries.history.startOf(this.#build) : null,
    ]);
    if (builtAt !== null) this.prepare();
    if (found) this.#remember(key, found.value);
    if (found || builtAt === null) return found;
    const page = await this.#fromBuild(key, lookup);
    if (!page) return undefined;
    const state = await this.#entries.stateSince(builtAt, [...tagsOf(page.value), replacedTag(key)]);
    // Next.js finds the build's `notFound: true` by itself after a miss.
    return { state, value: page.value && { ...page, value: { ...page.value, headers: page.value.headers && { ...page.value.headers } } } };
  }

  /**
   * The shell of a route that awaits its parameters outside Suspense. Only the build may render it: at run time that is an error.
   * @param {string} key @param {Lookup} lookup
   */
  async #emptyShell(key, lookup) {
    if (!lookup.isFallback || this.#build.dynamicRoute(key)?.fallback !== null) return undefined;
    const shell = (await this.#fromBuild(key, lookup))?.value;
    return shell?.html === "" && shell.postponed ? shell : undefined;
  }

  /** Where a miss would be a 404, an expired entry makes Next.js render the page. @param {string} key @param {Lookup} lookup */
  async #miss(key, lookup) {
    const built = this.#build.isMissNotFound(key, lookup.kind) ? await this.#fromBuild(key, lookup) : undefined;
    if (!built) return null;
    const page = this.#latest.get(key) ?? built;
    const value = page.value && { ...page.value };
    if (value) this.#substitutes.add(value);
    return { ...page, value, lastModified: -1 };
  }

  /** @param {string} key @param {Page} page */
  #remember(key, page) {
    if (!this.#build.isMissNotFound(key, kindOf(page.value))) return;
    if (page.lastModified > (this.#latest.get(key)?.lastModified ?? 0)) this.#latest.set(key, page);
  }

  /** @param {string} key @param {Lookup} lookup */
  async #fromBuild(key, lookup) {
    const name = `${lookup.kind}:${Boolean(lookup.isFallback)}:${key}`;
    const kept = this.#prerendered.get(name);
    if (kept) return kept;
    const page = await this.#build.page(key, lookup);
    if (page) this.#prerendered.set(name, page);
    return page;
  }

  /** A page names the scripts of its build, so builds share none. @param {string} key */
  #nameOf(key) {
    return `page:${this.#build.id}:${key}`;
  }
}
