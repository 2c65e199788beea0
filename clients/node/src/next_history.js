// What the cluster remembers of revalidations beyond the tags' own keys. A prerendered page holds no tokens, so it is judged by time,
// and a tag without a key may never have been revalidated, or may have been evicted. Two kinds of key tell these cases apart:
//
// - A *bucket* holds the time of the last revalidation of any tag that hashes to it. A missing bucket proves nothing.
// - A build's *registration* says that the buckets were complete when the build first reached the cluster. If it is lost, as in a
//   flush, the build's pages are never trusted again.
import { createHash, randomUUID } from "node:crypto";

/** @import { NearCache } from "../index.js" */
/** @import { Build } from "./next_build.js" */
/** @typedef {{ id: string, builtAt: number | null }} Registration `builtAt` is null once revalidations may have been lost. */

/** More buckets mean fewer needless renders, and a slower first request, which registers the build. */
const BUCKETS = 32;
const LIFE = { ttlMs: 365 * 86_400_000, refreshAt: 1 };
/** A cluster that did not keep a registration, perhaps for lack of memory, is asked again after this. */
const REGISTER_AGAIN_MS = 10_000;

export class History {
  #cache;
  #name;
  #now;
  /** @type {{ done: Promise<unknown>, at: number } | undefined} */
  #registering;
  /** @type {Promise<unknown> | undefined} */
  #hold;

  /** @param {NearCache} cache @param {{ name: string, now: () => number }} options */
  constructor(cache, { name, now }) {
    this.#cache = cache;
    this.#name = name;
    this.#now = now;
  }

  /** Delays writes of buckets, so that the tags that are being created still find theirs quiet. @param {Promise<unknown>} until */
  holdRecords(until) {
    this.#hold = until.catch(() => {});
  }

  /** @param {string} tag @param {number} at */
  async record(tag, at) {
    await this.#hold;
    return this.#cache.set(this.#bucketOf(tag), at, LIFE);
  }

  /** A time after which the tag was not revalidated, if one is known. @param {string} tag @returns {Promise<number | undefined>} */
  async quietSince(tag) {
    return (await this.#cache.get(this.#bucketOf(tag))) ?? undefined;
  }

  /** When the build began, the same on all its servers; null if revalidations since then may have been lost. @param {Build} build */
  async startOf(build) {
    const key = `${this.#name}:build:${build.runId}`;
    const known = build.registration;
    /** @type {Registration | null | undefined} */
    const found = (await this.#cache.get(key)) ?? (known ? undefined : await this.#register(key, build));
    if (found && !build.registration) build.register(found.id);
    if (found && (found.id === build.registration || found.builtAt === null)) return found.builtAt;
    // A server that starts after the loss cannot see it, and would register the build as new.
    // If the cluster refuses this, the next read tries again; that must not cost this one its entry.
    if (known) await this.#cache.set(key, { id: known, builtAt: null }, LIFE).catch(() => {});
    return null;
  }

  /** Runs a task unless a server of this build has finished it. @param {Build} build @param {() => Promise<void>} task */
  async prepareOnce(build, task) {
    const key = `${this.#name}:prepared:${build.runId}`;
    if (await this.#cache.get(key)) return;
    await task();
    await this.#cache.set(key, true, LIFE);
  }

  /** @param {string} key @param {Build} build @returns {Promise<Registration | undefined>} */
  async #register(key, build) {
    const at = this.#now();
    const create = async () => {
      const builtAt = Math.min(build.startedAt, at);
      await Promise.all(Array.from({ length: BUCKETS }, (_, n) => this.#cache.getOrLoad(this.#bucket(n), async () => builtAt, LIFE)));
      await this.#cache.getOrLoad(key, async () => ({ id: randomUUID(), builtAt }), LIFE);
    };
    if (!this.#registering || at - this.#registering.at > REGISTER_AGAIN_MS) this.#registering = { done: create(), at };
    await this.#registering.done;
    // A loader's value is returned even if the cluster did not keep it.
    const { value, source } = await this.#cache.read(key);
    return source === "stale" ? undefined : (value ?? undefined);
  }

  /** @param {string} tag */
  #bucketOf(tag) {
    return this.#bucket(createHash("sha256").update(tag).digest().readUInt32BE() % BUCKETS);
  }

  /** @param {number} number */
  #bucket(number) {
    return `${this.#name}:revalidated:${number}`;
  }
}
