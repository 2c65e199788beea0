// Entries for Next.js, with tags. An entry's tags are known only once it has been rendered, so they cannot be part of its key's name as
// in a scope. Each tag is a key that holds a token, an entry holds the tokens of its tags, and it is valid while all of them match.
// A tag that was evicted matches nothing.
//
// Tokens are read after the render, so a tag that was revalidated during it would look current. Such an entry is not stored.
import { randomUUID } from "node:crypto";
import { deserialize, serialize } from "node:v8";
import { LRUCache } from "lru-cache";

/** @import { NearCache } from "../index.js" */
/** @typedef {{ token: string, at: number }} Tag `at`: when it was revalidated, by its writer's clock; 0: never. */
/** @typedef {{ token: string | undefined, seenAt: number, changedAt: number }} Seen A tag as this process last read it. */
/** @typedef {{ tokens: [tag: string, token: string][], began: number, data: string }} Stored */

/** Tags whose last change this process remembers. For others, only the writer's clock tells when it was. */
const MAX_SEEN = 50_000;

export class Entries {
  #cache;
  #name;
  #ttlMs;
  #now;
  /** @type {LRUCache<string, Seen>} */
  #seen = new LRUCache({ max: MAX_SEEN });

  /** @param {NearCache} cache @param {{ name: string, ttlMs: number, now: () => number }} options */
  constructor(cache, { name, ttlMs, now }) {
    this.#cache = cache;
    this.#name = name;
    this.#ttlMs = ttlMs;
    this.#now = now;
  }

  /**
   * A private copy of the value; undefined if there is none, or one of its tags or of the reader's was revalidated.
   * @param {string} key @param {string[]} readerTags
   */
  async get(key, readerTags) {
    // The reader's tags are read on a miss too: `set` then notices a change of theirs without any other machine's clock.
    const [found, ofReader] = await Promise.all([this.#cache.get(`${this.#name}:${key}`), Promise.all(readerTags.map((tag) => this.#read(tag)))]);
    if (!found) return undefined;
    const { tokens, began, data } = /** @type {Stored} */ (found);
    const matches = await Promise.all(tokens.map(async ([tag, token]) => (await this.#read(tag)).token === token));
    const isOwn = (/** @type {number} */ n) => tokens.some(([tag]) => tag === readerTags[n]);
    const isValid = matches.every(Boolean) && ofReader.every(({ changedAt }, n) => changedAt < began || isOwn(n));
    return isValid ? deserialize(Buffer.from(data, "base64")) : undefined;
  }

  /**
   * @param {string} key @param {unknown} value
   * @param {{ tags: string[], began: number, expire?: number }} about `began`: before the render read anything. `expire`: in seconds.
   */
  async set(key, value, { tags, began, expire = Infinity }) {
    const ttlMs = Math.min(Math.ceil(expire * 1_000), this.#ttlMs);
    if (ttlMs <= 0) return;
    // Not JSON: values hold Buffers and Maps.
    const data = serialize(value).toString("base64");
    const seen = await Promise.all(tags.map((tag) => this.#readOrCreate(tag)));
    if (seen.some(({ changedAt }) => changedAt >= began)) return;
    const tokens = tags.map((tag, n) => [tag, seen[n].token]);
    await this.#cache.set(`${this.#name}:${key}`, { tokens, began, data }, { ttlMs });
  }

  /** @param {string[]} tags */
  async revalidate(tags) {
    const at = this.#now();
    await Promise.all(tags.map((tag) => this.#cache.set(this.#tagKey(tag), { token: randomUUID(), at }, { ttlMs: this.#ttlMs })));
  }

  /** @param {string} tag */
  #tagKey(tag) {
    return `${this.#name}:tag:${tag}`;
  }

  /** @param {string} tag */
  async #read(tag) {
    return this.#note(tag, await this.#cache.get(this.#tagKey(tag)));
  }

  /** @param {string} tag */
  async #readOrCreate(tag) {
    const create = async () => ({ token: randomUUID(), at: 0 });
    return this.#note(tag, await this.#cache.getOrLoad(this.#tagKey(tag), create, { ttlMs: this.#ttlMs, refreshAt: 1 }));
  }

  /**
   * For this process a tag changed no earlier than it last read the old token, because until then it served entries under that one,
   * and no later than now, whatever the writer's clock says.
   * @param {string} name @param {Tag | null | undefined} tag
   */
  #note(name, tag) {
    const { token, at = 0 } = tag ?? {};
    const [now, before] = [this.#now(), this.#seen.get(name)];
    let changedAt = before?.changedAt ?? 0;
    if (token !== before?.token) {
      const isCreated = before?.token === undefined && at === 0;
      if (!isCreated) changedAt = Math.max(before?.seenAt ?? 0, Math.min(at, now));
    }
    const seen = { token, seenAt: now, changedAt };
    this.#seen.set(name, seen);
    return seen;
  }
}
