// Keys that can be dropped together, as in crates/near-cache (its scope.rs). A scope is a key that holds a word, and the keys in it
// carry the word in their names. Another word makes all of them others; what has the old names expires.
import { randomBytes } from "node:crypto";
import { bytesOf, idOf, join, nameOf } from "./keys.js";

/** @import { Key, NearCache, Options, Scope as Interface } from "../index.js" */

/** A word is good for so long; then everything in the scope is loaded anew. */
const YEAR_MS = 365 * 86_400_000;
/** While the cluster is away the last word stands: with a new one, changes would go to names that nobody reads. */
const LIFETIME = { ttlMs: YEAR_MS, staleForMs: YEAR_MS, refreshAt: 1, loadSoftTimeoutMs: Infinity };

/**
 * Words are stored bare, as the cache for Rust stores its 16 hex digits. Those made here are decimal and below 2^53, so that earlier
 * releases of this cache, which read them as JSON, arrive at the same names.
 */
const word = () => String(10n ** 15n + (randomBytes(8).readBigUInt64BE() % (8n * 10n ** 15n)));
const BARE = /^[0-9a-f]{16}$/;

/** Earlier releases store words through the application's codec. @param {Required<Options>["codec"]} codec */
export const wordCodec = (codec) => ({
  encode: (/** @type {any} */ value) => (typeof value === "string" && BARE.test(value) ? value : codec.encode(value)),
  decode: (/** @type {string} */ text) => (BARE.test(text) ? text : codec.decode(text)),
});

/** @implements {Interface} */
export class Scope {
  #cache;
  #name;
  #mark;

  /** @param {NearCache} cache @param {Key} name @param {(name: Key) => void} mark Tells the cache that a key holds a word. */
  constructor(cache, name, mark) {
    this.#mark = mark;
    this.#cache = cache;
    this.#name = name;
  }

  /** @param {Key} key @returns {Promise<any>} */
  async key(key) {
    this.#mark(this.#name);
    return join(key, `@${await this.#cache.getOrLoad(this.#name, async () => word(), LIFETIME)}`);
  }

  /** @param {Key} key @param {Key[]} tags @returns {Promise<any>} */
  async tagged(key, tags) {
    let name = await this.key(key);
    const sorted = [...new Set(Array.from(tags, idOf))].map(nameOf).sort((one, other) => bytesOf(one).compare(bytesOf(other)));
    for (const tag of sorted) name = await this.#tag(tag).key(name);
    return name;
  }

  /** @param {Key} tag */
  removeByTag(tag) {
    return this.#tag(tag).clear();
  }

  clear() {
    this.#mark(this.#name);
    return this.#cache.set(this.#name, word(), LIFETIME);
  }

  /** Its name doesn't carry this scope's word, which who is cut off may not know. @param {Key} tag */
  #tag(tag) {
    return new Scope(this.#cache, join(this.#name, ":tag:", tag), this.#mark);
  }
}
