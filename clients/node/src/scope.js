// Keys that can be dropped together, as in crates/near-cache (its scope.rs). A scope is a key that holds a word, and the keys in it
// carry the word in their names. Another word makes all of them others; what has the old names expires.
import { randomBytes } from "node:crypto";

/** @import { NearCache, Scope as Interface } from "../index.js" */

/** A word is good for so long; then everything in the scope is loaded anew. */
const YEAR_MS = 365 * 86_400_000;
/** While the cluster is away the last word stands: with a new one, changes would go to names that nobody reads. */
const LIFETIME = { ttlMs: YEAR_MS, staleForMs: YEAR_MS };

const word = () => randomBytes(8).toString("hex");

/** @implements {Interface} */
export class Scope {
  #cache;
  #name;

  /** @param {NearCache} cache @param {string} name */
  constructor(cache, name) {
    this.#cache = cache;
    this.#name = name;
  }

  /** @param {string} key */
  async key(key) {
    return `${key}@${await this.#cache.getOrLoad(this.#name, async () => word(), LIFETIME)}`;
  }

  /** @param {string} key @param {string[]} tags */
  async tagged(key, tags) {
    let name = await this.key(key);
    for (const tag of [...new Set(tags)].sort()) name = await this.#tag(tag).key(name);
    return name;
  }

  /** @param {string} tag */
  removeByTag(tag) {
    return this.#tag(tag).clear();
  }

  clear() {
    return this.#cache.set(this.#name, word(), LIFETIME);
  }

  /** Its name doesn't carry this scope's word, which who is cut off may not know. @param {string} tag */
  #tag(tag) {
    return new Scope(this.#cache, `${this.#name}:tag:${tag}`);
  }
}
