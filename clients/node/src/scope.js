// Keys that can be dropped together, as in crates/near-cache (its scope.rs). A scope is a key that holds a word, and the keys in it
// carry the word in their names. Another word makes all of them others; what has the old names expires.
import { randomBytes } from "node:crypto";
import { isRefused } from "./errors.js";
import { distinctInOrder, join } from "./keys.js";

/** @import { Key, NearCache, Options, Scope as Interface } from "../index.js" */

/** A word is good for so long; then everything in the scope is loaded anew. */
const YEAR_MS = 365 * 86_400_000;
/** While the cluster is away the last word stands: with a new one, changes would go to names that nobody reads. */
export const LIFETIME = { ttlMs: YEAR_MS, staleForMs: YEAR_MS, refreshAt: 1, loadSoftTimeoutMs: Infinity };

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

/**
 * What the scopes of a cache share. `mark` tells the cache that a key holds a word, and gives the key's id.
 * @typedef {{ mark(name: Key): string, tokens: import("./tokens.js").Tokens, scan(start: Key): AsyncGenerator<string[]> }} Shared
 */

/** Beyond its interface it has what the store for Keyv needs. @implements {Interface} */
export class Scope {
  #cache;
  #name;
  #shared;

  /** @param {NearCache} cache @param {Key} name @param {Shared} shared */
  constructor(cache, name, shared) {
    this.#shared = shared;
    this.#cache = cache;
    this.#name = name;
  }

  /** @param {Key} key @returns {Promise<any>} */
  async key(key) {
    const id = this.#shared.mark(this.#name);
    const token = String(await this.#cache.getOrLoad(this.#name, async () => word(), LIFETIME));
    this.#shared.tokens.note(token, id);
    return join(key, `@${token}`);
  }

  /** Reads the token like any value, and invents none. @param {boolean} mayBeStale In an outage the last known one will do. */
  readToken(mayBeStale) {
    this.#shared.mark(this.#name);
    return this.#cache.read(this.#name, undefined, mayBeStale ? LIFETIME : undefined);
  }

  /** The token for a write: the leader's, which is created if need be. In an outage the last known one, if any. */
  async confirmToken() {
    const confirmed = await this.#shared.tokens.confirm(this.#shared.mark(this.#name), word, YEAR_MS).catch((error) => {
      if (isRefused(error)) throw error;
    });
    return confirmed ?? this.lastToken();
  }

  /** The token as far as this process knows it, if it does. */
  lastToken() {
    return this.readToken(true).then(({ value }) => value, () => undefined);
  }

  /** Pages of what follows the scope's name and a colon in the cluster's keys. */
  scan() {
    return this.#shared.scan(join(this.#name, ":"));
  }

  /** @param {Key} key @param {Key[]} tags @returns {Promise<any>} */
  async tagged(key, tags) {
    const scopes = [this, ...distinctInOrder(tags).map((tag) => this.#tag(tag))];
    const ids = scopes.map((scope) => this.#shared.mark(scope.#name));
    // All tokens are asked for now: they share a round trip, and a later `removeByTag` does not show.
    const tokens = await Promise.all(scopes.map((scope) => this.#cache.getOrLoad(scope.#name, async () => word(), LIFETIME)));
    let suffix = "";
    for (const [at, token] of tokens.entries()) {
      this.#shared.tokens.note(String(token), ids[at]);
      suffix += `@${token}`;
    }
    return join(key, suffix);
  }

  /** @param {Key} tag */
  removeByTag(tag) {
    return this.#tag(tag).clear();
  }

  clear() {
    this.#shared.mark(this.#name);
    return this.#cache.set(this.#name, word(), LIFETIME);
  }

  /** Its name doesn't carry this scope's word, which who is cut off may not know. @param {Key} tag */
  #tag(tag) {
    return new Scope(this.#cache, join(this.#name, ":tag:", tag), this.#shared);
  }
}
