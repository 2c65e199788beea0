// A storage adapter for Keyv 5 and 6, and so for cache-manager and NestJS.
//
// A namespace is a scope, so `clear` is one write. Its token is stored in each value instead of in the key's name: a process that has
// not yet heard of a `clear` must still overwrite and delete the keys that the others read.
import { EventEmitter } from "node:events";

/** @import { NearCache } from "../index.js" */
/** @import { KeyvSlotcast as Interface, KeyvSlotcastOptions } from "../keyv.js" */

/** No value outlives its scope's token, which lasts a year. */
const MAX_TTL_MS = 365 * 86_400_000;

/** @implements {Interface} */
export class KeyvSlotcast extends EventEmitter {
  /** @type {string | undefined} */
  namespace = undefined;
  opts = {};
  #cache;
  #name;

  /** @param {NearCache} cache @param {KeyvSlotcastOptions} [options] */
  constructor(cache, { name = "keyv" } = {}) {
    super();
    this.#cache = cache;
    this.#name = name;
  }

  /** @param {string} key @returns {Promise<any>} */
  async get(key) {
    const [stored, token] = await Promise.all([this.#cache.get(this.#key(key)), this.#token()]);
    return stored?.token === token ? stored.value : undefined;
  }

  /** @param {string} key @param {unknown} value @param {number} [ttl] in ms; none or 0: no expiry */
  async set(key, value, ttl) {
    const ttlMs = Math.min(Math.ceil(ttl || Infinity), MAX_TTL_MS);
    const name = this.#key(key);
    if (ttlMs <= 0) await this.#cache.delete(name);
    else await this.#cache.set(name, { token: await this.#token(), value }, { ttlMs });
    return true;
  }

  /** @param {string} key */
  async delete(key) {
    // The key must go even if nobody can tell whether it exists.
    const existed = await this.has(key).catch(() => true);
    await this.#cache.delete(this.#key(key));
    return existed;
  }

  async clear() {
    await this.#cache.scope(this.#scope).clear();
  }

  /** @param {string} key */
  async has(key) {
    return (await this.get(key)) !== undefined;
  }

  /** @param {string[]} keys */
  async getMany(keys) {
    return Promise.all(keys.map((key) => this.get(key)));
  }

  /** @param {{ key: string, value: unknown, ttl?: number }[]} entries */
  async setMany(entries) {
    return Promise.all(entries.map(({ key, value, ttl }) => this.set(key, value, ttl)));
  }

  /** @param {string[]} keys */
  async deleteMany(keys) {
    return (await Promise.all(keys.map((key) => this.delete(key)))).every(Boolean);
  }

  /** @param {string[]} keys */
  async hasMany(keys) {
    return Promise.all(keys.map((key) => this.has(key)));
  }

  /** Escaped, so that the namespace `a:b` cannot meet the key `b` of the namespace `a`. */
  get #scope() {
    return `${this.#name}:${encodeURIComponent(this.namespace ?? "")}`;
  }

  /** @param {string} key */
  #key(key) {
    return `${this.#scope}:${key}`;
  }

  #token() {
    return this.#cache.scope(this.#scope).key("");
  }
}
