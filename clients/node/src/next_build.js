// The output of `next build`, and all that the adapter uses of Next.js beyond its handler interfaces. Next.js gives a custom handler
// none of the prerendered pages, so they are read with the installed version's own file cache, which knows their layout.
import { randomUUID } from "node:crypto";
import * as fs from "node:fs";
import { createRequire } from "node:module";
import { dirname, join, resolve } from "node:path";

/** @typedef {{ revalidate?: number | false, expire?: number }} CacheControl */
/** @typedef {{ value: any, lastModified: number, cacheControl?: CacheControl }} Page */
/** @typedef {{ kind?: string, isFallback?: boolean, isRoutePPREnabled?: boolean }} Lookup */

/** In `pages`, because a standalone build copies that folder whole. Several processes append to it; the first line of each kind counts. */
const STAMP = "pages/slotcast-build.txt";
const INTERNALS = "next/dist/server/lib/incremental-cache/";
const END_OF_TIME = new Date(8.64e15);
export const STALE_TAG = "_slotcast_stale";

/** @param {string} file */
const textOf = (file) => (fs.existsSync(file) ? fs.readFileSync(file, "utf8") : undefined);

/** The path as the manifest has it. Newer versions put the source route and `/$` before it. @param {string} key */
export const pathOf = (key) => key.replace(/^\/route-cache\/\w+\/\w+\/\$/, "").replace(/^\/index(?=\/|$)/, "") || "/";

export class Build {
  isRunning = process.env.NEXT_PHASE === "phase-production-build";
  #folder;
  /** @type {string[] | undefined} */
  #run;
  /** @type {string | undefined} */
  #id;
  /** @type {any} */
  #manifest;
  #notFound = new Set();
  /** @type {{ FileCache: any, lifetimes: any, tags: any, listedKinds: unknown[] } | undefined} */
  #next;

  /** @param {string} serverDistDir @param {number} now @param {(error: Error) => void} onError */
  constructor(serverDistDir, now, onError) {
    this.#folder = resolve(serverDistDir);
    // The times of files do not survive a copy.
    if (this.isRunning) this.#stamp(`run ${randomUUID()} ${now}`);
    const stamp = this.#read(STAMP) ?? "";
    this.#run = /^run (\S+) ([\d.]+)$/m.exec(stamp)?.slice(1);
    /** The id under which the cluster has registered this build, if this process or its files have seen one. */
    this.registration = /^registration (\S+)$/m.exec(stamp)?.[1];
    try {
      if (!this.isRunning) this.#open();
    } catch (cause) {
      onError(new Error(`the prerendered pages cannot be read: ${cause}`, { cause }));
    }
  }

  /** Servers with the same id share pages. With a `deploymentId`, all builds have the same `BUILD_ID`. */
  get id() {
    if (this.#id) return this.#id;
    const deployment = process.env.NEXT_DEPLOYMENT_ID || JSON.parse(this.#read("../required-server-files.json") ?? "{}").config?.deploymentId;
    return (this.#id = fs.readFileSync(join(this.#folder, "../BUILD_ID"), "utf8").trim() + (deployment ? `@${deployment}` : ""));
  }

  /** Names one run of `next build`, unless that ran without the handler. */
  get runId() {
    return this.#run?.[0] ?? this.id;
  }

  /** A time before any page was prerendered. */
  get startedAt() {
    return this.#run ? Number(this.#run[1]) : fs.statSync(join(this.#folder, "../BUILD_ID")).mtimeMs;
  }

  get hasPages() {
    return this.#next !== undefined;
  }

  /** @param {string} id */
  register(id) {
    this.registration = id;
    this.#stamp(`registration ${id}`);
  }

  /** A prerendered page, whether or not it is still valid. @param {string} key @param {Lookup} lookup @returns {Promise<Page | undefined>} */
  async page(key, lookup) {
    if (!this.#next) return undefined;
    let lastModified = 0;
    // Given the file's real time, the file cache would hide a page whose tag this process has revalidated.
    const stat = async (/** @type {string} */ file) => {
      lastModified = Math.floor((await fs.promises.stat(file)).mtimeMs);
      return { mtime: END_OF_TIME };
    };
    const readOnly = { existsSync: fs.existsSync, readFileSync: fs.readFileSync, readFile: fs.promises.readFile, stat };
    const files = new this.#next.FileCache({ fs: readOnly, serverDistDir: this.#folder, flushToDisk: false, revalidatedTags: [] });
    const page = await files.get(key, lookup);
    if (page) return { ...page, lastModified };
    return lookup.kind === "PAGES" && this.#notFound.has(pathOf(key)) ? { value: null, lastModified } : undefined;
  }

  /** The paths of prerendered pages and shells. @returns {string[]} */
  paths() {
    return [...Object.keys(this.#manifest.dynamicRoutes), ...Object.keys(this.#manifest.routes), ...this.#notFound];
  }

  /** The status and headers of a prerendered path, if it is one of the App Router. @param {string} path */
  metadata(path) {
    return fs.promises.readFile(join(this.#folder, `app${path === "/" ? "/index" : path}.meta`), "utf8").then(JSON.parse, () => undefined);
  }

  /**
   * Whether Next.js answers a miss with 404: for the build's `notFound: true`, and in older versions for a route that admits only listed paths.
   * @param {string} key @param {string} [kind]
   */
  isMissNotFound(key, kind) {
    if (kind === "PAGES" && this.#notFound.has(pathOf(key))) return true;
    if (!this.#next?.listedKinds.includes(kind)) return false;
    const { routes, dynamicRoutes } = this.#manifest;
    return dynamicRoutes[routes[pathOf(key)]?.srcRoute]?.fallback === false;
  }

  /** The manifest's entry for a fallback shell. @param {string} key @returns {{ fallback: unknown } | undefined} */
  dynamicRoute(key) {
    return this.#manifest?.dynamicRoutes[pathOf(key)];
  }

  /** Next.js 15 ignores an entry's lifetime, and gives a page of another server one second. @param {string} key @param {CacheControl} lifetime */
  setLifetime(key, lifetime) {
    this.#next?.lifetimes?.set(key.startsWith("/route-cache/") ? key : key.replace(/\/index$/, "") || "/", lifetime);
  }

  /** Makes Next.js serve pages with `STALE_TAG` while it renders them again; false if this version cannot. */
  enableStaleTag() {
    const tags = this.#next?.tags;
    if (!tags?.areTagsStale) return false;
    tags.tagsManifest.set(STALE_TAG, { stale: Infinity });
    return tags.areTagsStale([STALE_TAG], END_OF_TIME.getTime());
  }

  #open() {
    const manifest = this.#read("../prerender-manifest.json");
    if (!manifest) return;
    this.#manifest = JSON.parse(manifest);
    this.#notFound = new Set(this.#manifest.notFoundRoutes);
    const load = createRequire(`${this.#folder}/`);
    const [major, minor] = load("next/package.json").version.split(".").map(Number);
    const isBefore = (/** @type {number[]} */ ...version) => (major - version[0] || minor - version[1]) < 0;
    this.#next = {
      FileCache: load(`${INTERNALS}file-system-cache.js`).default,
      lifetimes: isBefore(15, 4) ? undefined : new (load(`${INTERNALS}shared-cache-controls.external.js`).SharedCacheControls)(this.#manifest),
      tags: load(`${INTERNALS}tags-manifest.external.js`),
      listedKinds: isBefore(15, 4) ? ["APP_PAGE", "APP_ROUTE", "PAGES"] : isBefore(16, 5) ? ["APP_PAGE"] : [],
    };
  }

  /** @param {string} file */
  #read(file) {
    return textOf(join(/* turbopackIgnore: true */ this.#folder, file));
  }

  /** @param {string} line */
  #stamp(line) {
    const file = join(this.#folder, STAMP);
    try {
      fs.mkdirSync(dirname(file), { recursive: true });
      fs.appendFileSync(file, `${line}\n`);
    } catch (error) {
      if (this.isRunning) throw error; // a server's files may be read-only
    }
  }
}
