// A storage adapter for Keyv 5 and 6, and so for cache-manager and NestJS.
//
// A namespace is a scope, so `clear` is one write. Its token is stored in each value instead of in the key's name: a process that has
// not yet heard of a `clear` must still overwrite and delete the keys that the others read. A write asks the leader for the token
// first, because a value with an outdated token is lost.
import { EventEmitter } from "node:events";
import { forAll } from "./batch.js";
import { UndecodableError } from "./content.js";

/** @import { NearCache } from "../index.js" */
/** @import { KeyvSlotcast as Interface, KeyvSlotcastOptions } from "../keyv.js" */
/** @import { Scope } from "./scope.js" */

/** `prefix` is the start of its keys. @typedef {{ name: string | undefined, prefix: string, scope: Scope }} Namespace */

/** No value outlives its scope's token, which lasts a year. */
const MAX_TTL_MS = 365 * 86_400_000;

/** @implements {Interface} */
export class KeyvSlotcast extends EventEmitter {
  /** @type {any} */
  opts = {};
  #cache;
  #name;
  #opened;
  #isUnderKeyv6 = false;
  /** Resolves when a key's last write has been handed to the cache. One entry per key with a caller waiting. @type {Map<string, Promise<unknown>>} */
  #unsent = new Map();

  /** @param {NearCache} cache @param {KeyvSlotcastOptions} [options] */
  constructor(cache, { name = "keyv" } = {}) {
    super();
    this.#cache = cache;
    this.#name = name;
    this.#opened = this.#open(undefined);
  }

  get namespace() {
    return this.#opened.name;
  }

  set namespace(name) {
    this.#opened = this.#open(name);
  }

  /**
   * Only Keyv 6 reads this, and nothing else tells it from Keyv 5, whose `deleteMany` has another result. With no capabilities
   * declared, both pass times to live.
   */
  get capabilities() {
    this.#isUnderKeyv6 = true;
    return undefined;
  }

  /** @param {string} key @returns {Promise<any>} */
  async get(key) {
    return this.#read(this.#current, key);
  }

  /** @param {string} key @param {unknown} value @param {number} [ttl] in ms; none or 0: no expiry */
  async set(key, value, ttl) {
    const ttlMs = Math.min(Math.ceil(ttl || Infinity), MAX_TTL_MS);
    const name = this.#current.prefix + key;
    return this.#inOrder(name, this.#current.scope.confirmToken(), async (token) => {
      // Without a token nobody could read the value, but the one that it replaces must go.
      if (token === undefined || ttlMs <= 0) return this.#cache.delete(name).then(() => ttlMs <= 0);
      await this.#cache.set(name, { token: `@${token}`, value }, { ttlMs });
      return true;
    });
  }

  /** @param {string} key */
  async delete(key) {
    const name = this.#current.prefix + key;
    // The key must go even if nobody can tell whether it exists.
    return this.#inOrder(name, this.has(key).catch(() => true), (existed) => this.#cache.delete(name).then(() => existed));
  }

  async clear() {
    const { scope } = this.#current;
    if ((await scope.clear()) === "later") throw new Error("the cluster doesn't answer: the clear is deferred, and holds only in this process so far");
    await scope.readToken(true).catch(() => {}); // so that it is known in an outage
  }

  /** @param {string} key */
  async has(key) {
    return (await this.get(key)) !== undefined;
  }

  /** @param {string[]} keys */
  async getMany(keys) {
    return forAll(keys, (key) => this.get(key));
  }

  /** @param {{ key: string, value: unknown, ttl?: number }[]} entries */
  async setMany(entries) {
    return forAll(entries, ({ key, value, ttl }) => this.set(key, value, ttl));
  }

  /** @param {string[]} keys @returns {Promise<any>} */
  async deleteMany(keys) {
    const existed = await forAll(keys, (key) => this.delete(key));
    return this.#isUnderKeyv6 ? existed : existed.every(Boolean);
  }

  /** @param {string[]} keys */
  async hasMany(keys) {
    return forAll(keys, (key) => this.has(key));
  }

  /** @returns {AsyncGenerator<[string, any], void>} */
  async *iterator() {
    const namespace = this.#current;
    for await (const keys of namespace.scope.scan()) {
      const values = await forAll(keys, (key) => this.#read(namespace, key).catch((error) => {
        if (!(error instanceof UndecodableError)) throw error; // leases and the records of `newestWins` have the same prefix
      }));
      for (const [at, key] of keys.entries()) if (values[at] !== undefined) yield [key, values[at]];
    }
  }

  /** A subclass's field `namespace` hides the setter. */
  get #current() {
    if (this.namespace !== this.#opened.name) this.#opened = this.#open(this.namespace);
    return this.#opened;
  }

  /** @param {string | undefined} name @returns {Namespace} */
  #open(name) {
    // Keyv 5 sets the namespace and then looks for a dialect that it can iterate. It throws if there is none, as in a subclass's `opts`.
    if (this.opts && !this.opts.dialect) this.opts = { ...this.opts, dialect: "redis" };
    // Escaped, so that the namespace `a:b` cannot meet the key `b` of the namespace `a`.
    const key = `${this.#name}:${encodeURIComponent(name ?? "")}`;
    return { name, prefix: `${key}:`, scope: /** @type {Scope} */ (this.#cache.scope(key)) };
  }

  /** @param {Namespace} namespace @param {string} key */
  async #read({ prefix, scope }, key) {
    const { value: stored, source } = await this.#cache.read(prefix + key);
    if (!stored) return undefined;
    // With a token older than the value may be, a `clear` would go unseen for as long as the token's shard is unreachable.
    const { value: token } = await scope.readToken(source === "stale");
    return stored.token === `@${token}` ? stored.value : undefined;
  }

  /**
   * Writes once `reading` has ended. A key's writes keep the order of their calls, however long each one's read takes.
   * @template T, R @param {string} name @param {Promise<T>} reading @param {(read: T) => Promise<R>} write
   */
  async #inOrder(name, reading, write) {
    const turn = Promise.allSettled([reading, this.#unsent.get(name)]).then(([read]) => {
      if (this.#unsent.get(name) === turn) this.#unsent.delete(name);
      if (read.status === "rejected") throw read.reason;
      return { writing: write(read.value) };
    });
    this.#unsent.set(name, turn);
    return (await turn).writing;
  }
}
