// A storage adapter for Keyv 5 and 6, and so for cache-manager and NestJS.
//
// A namespace is a scope, so `clear` is one write. Its token is stored in each value instead of in the key's name: a process that has
// not yet heard of a `clear` must still overwrite and delete the keys that the others read. A value with an outdated token is lost, so a
// write asks the leader for the token in parallel, and is repeated if that is another one.
import { EventEmitter } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";
import { adapterOrderOf } from "./adapter_order.js";
import { UndecodableError } from "./content.js";
import { accept } from "./drain.js";
import { gather } from "./gather.js";
import { Delays, KEYV_5, KEYV_6, traced } from "./keyv_lag.js";
import { declareNamespace } from "./keyv_prefixes.js";

/** @import { NearCache } from "../index.js" */
/** @import { KeyvSlotcast as Interface, KeyvSlotcastOptions } from "../keyv.js" */
/** @import { Delay, Method } from "./keyv_lag.js" */
/** @import { Scope } from "./scope.js" */

/**
 * `key` holds its token, `prefix` is the start of its other keys, and `token` is the last one that this store has seen.
 * @typedef {{ name: string | undefined, key: string, prefix: string, scope: Scope, token?: unknown, isDeclared?: boolean }} Namespace
 */
/** `after`: the end of the previous chunk, for an item of a long list. @typedef {{ namespace: Namespace, after?: Promise<unknown> }} Call */

/** No value outlives its scope's token, which lasts a year. */
const MAX_TTL_MS = 365 * 86_400_000;
/** Items of one list that are under way together. More would use up their timeout in the client's queue. */
const CHUNK = 1_000;
/** @type {Delay} */
const AT_ONCE = { microtasks: 0 };

const ignore = () => undefined;

/** @param {Call} call @param {string} name */
const claimOf = ({ namespace, after }, name) => ({ names: [name], group: namespace.key, after });

/** @implements {Interface} */
export class KeyvSlotcast extends EventEmitter {
  /** @type {any} */
  #opts = {};
  #cache;
  #name;
  #opened;
  #order;
  #delays;
  /** Set while one public method calls another, which a subclass may have replaced. @type {Call | undefined} */
  #outer;
  /** One for each call that writes and has not ended. @type {Set<Promise<unknown>>} */
  #writes = new Set();

  /** @param {NearCache} cache @param {KeyvSlotcastOptions} [options] */
  constructor(cache, { name = "keyv" } = {}) {
    super();
    this.#cache = cache;
    this.#name = name;
    this.#order = adapterOrderOf(cache);
    this.#delays = new Delays(cache);
    this.#opened = this.#open(undefined);
  }

  get namespace() {
    return this.#opened.name;
  }

  set namespace(name) {
    this.#opened = this.#open(name);
    if (name) this.#declare(this.#opened);
  }

  /**
   * Only Keyv 6 reads this, and nothing else tells it from Keyv 5, whose `deleteMany` has another result. With no capabilities
   * declared, both pass times to live.
   */
  get capabilities() {
    this.#delays.attach(KEYV_6);
    return undefined;
  }

  /** Keyv 5 reads this right after it has subscribed to the store's errors. */
  get [Symbol.iterator]() {
    if (this.listenerCount("error")) this.#delays.attach(KEYV_5);
    return undefined;
  }

  get opts() {
    this.#delays.finishAttaching();
    return this.#opts;
  }

  set opts(opts) {
    this.#opts = opts;
  }

  /** @param {string} key @returns {Promise<any>} */
  get(key) {
    return this.#enterRead((call) => this.#readInOrder(call, key));
  }

  /** @param {string} key @param {unknown} value @param {number} [ttl] in ms; none or 0: no expiry */
  async set(key, value, ttl) {
    const ttlMs = Math.min(Math.ceil(ttl || Infinity), MAX_TTL_MS);
    return this.#write("set", value, (call) => {
      return ttlMs <= 0 ? this.#remove(call, key).then(() => true) : this.#store(call, key, value, ttlMs);
    });
  }

  /** @param {string} key */
  async delete(key) {
    return this.#write("delete", undefined, async (call) => {
      // The key must go even if nobody can tell whether it exists.
      const asking = this.#nested(call, () => this.has(key)).catch(() => true);
      const sent = await this.#remove(call, key);
      // In an outage only an answer from this process is worth waiting for.
      return sent === "later" ? Promise.race([asking, nextTurn(true)]) : asking;
    });
  }

  async clear() {
    await this.#write("clear", undefined, ({ namespace }) => this.#order.run({ names: [namespace.key] }, async (hold) => {
      const clearing = namespace.scope.clear();
      hold(clearing);
      namespace.token = undefined;
      if ((await clearing) === "later") throw new Error("the cluster doesn't answer: the clear is deferred, and holds only in this process so far");
      namespace.token = await namespace.scope.lastToken(); // also keeps it in the cache, for an outage
    }));
  }

  /** @param {string} key */
  async has(key) {
    return (await this.get(key)) !== undefined;
  }

  /** @param {string[]} keys */
  async getMany(keys) {
    return this.#enterRead(this.#each(keys, (key) => this.get(key)));
  }

  /** @param {{ key: string, value: unknown, ttl?: number }[]} entries */
  async setMany(entries) {
    return this.#write("setMany", entries[0]?.value, this.#each(entries, ({ key, value, ttl }) => this.set(key, value, ttl)));
  }

  /** @param {string[]} keys @returns {Promise<any>} */
  async deleteMany(keys) {
    const existed = await this.#write("deleteMany", undefined, this.#each(keys, (key) => this.delete(key)));
    return this.#delays.lags === KEYV_6 ? existed : existed.every(Boolean);
  }

  /** @param {string[]} keys */
  async hasMany(keys) {
    return this.#enterRead(this.#each(keys, (key) => this.has(key)));
  }

  async disconnect() {
    await this.#enter(this.#delays.of("disconnect"), () => Promise.allSettled(this.#writes));
  }

  /** @returns {AsyncGenerator<[string, any], void>} */
  async *iterator() {
    const namespace = this.#current;
    await this.#enter(this.#delays.of("iterator"), () => Promise.allSettled(this.#writes));
    for await (const keys of namespace.scope.scan()) {
      const values = await Promise.all(gather(() => keys.map((key) => this.#readInOrder({ namespace }, key).catch((error) => {
        if (!(error instanceof UndecodableError)) throw error; // leases and the records of `newestWins` have the same prefix
      }))));
      for (const [at, key] of keys.entries()) if (values[at] !== undefined) yield [key, values[at]];
    }
  }

  /** A subclass's field `namespace` hides the setter. */
  get #current() {
    if (this.namespace !== this.#opened.name) this.#opened = this.#open(this.namespace);
    if (!this.#opened.isDeclared) this.#declare(this.#opened);
    return this.#opened;
  }

  /** Without a namespace the prefix covers all others, so that one waits for a call: Keyv may yet set a namespace. @param {Namespace} namespace */
  #declare(namespace) {
    declareNamespace(this.#cache, this.#name, namespace.key);
    namespace.isDeclared = true;
  }

  /** @param {string | undefined} name @returns {Namespace} */
  #open(name) {
    // Keyv 5 sets the namespace and then looks for a dialect that it can iterate. It throws if there is none, as in a subclass's `opts`.
    if (this.opts && !this.opts.dialect) this.opts = { ...this.opts, dialect: "redis" };
    // Escaped, so that the namespace `a:b` cannot meet the key `b` of the namespace `a`.
    const key = `${this.#name}:${encodeURIComponent(name ?? "")}`;
    return { name, key, prefix: `${key}:`, scope: /** @type {Scope} */ (this.#cache.scope(key)) };
  }

  /** Begins a call in the application's order (keyv_lag.js). @template T @param {Delay} delay @param {(call: Call) => Promise<T>} act */
  async #enter(delay, act) {
    const call = this.#outer ?? { namespace: this.#current };
    for (let passed = 0; passed < delay.microtasks; passed++) await undefined;
    return await act(call);
  }

  /** The same for a read. @template T @param {(call: Call) => Promise<T>} act */
  #enterRead(act) {
    const delay = this.#outer ? AT_ONCE : this.#delays.ofRead();
    return traced(delay, this.#enter(delay, act));
  }

  /**
   * The same for a call that `close` and `disconnect` wait for.
   * @template T @param {Method} method @param {unknown} value One that it writes. @param {(call: Call) => Promise<T>} act
   */
  #write(method, value, act) {
    if (this.#outer) return this.#enter(AT_ONCE, act);
    const delay = this.#delays.of(method, value);
    const writing = this.#enter(delay, act);
    const forget = () => this.#writes.delete(writing);
    this.#writes.add(writing);
    writing.then(forget, forget);
    return traced(delay, accept(this.#cache, writing));
  }

  /** Makes the public methods that `act` calls a part of this call. @template T @param {Call} call @param {() => T} act */
  #nested(call, act) {
    const outer = this.#outer;
    this.#outer = call;
    try {
      return act();
    } finally {
      this.#outer = outer;
    }
  }

  /**
   * A call for a list. All items take their place in the order at once, and are sent chunk by chunk.
   * @template T, R @param {T[]} given @param {(item: T) => Promise<R>} act @returns {(call: Call) => Promise<R[]>}
   */
  #each(given, act) {
    const items = [...given];
    return async ({ namespace, after }) => {
      const results = [];
      for (let from = 0; from < items.length; from += CHUNK) {
        const chunk = gather(() => this.#nested({ namespace, after }, () => items.slice(from, from + CHUNK).map(act)));
        after = Promise.allSettled(chunk);
        results.push(...chunk);
      }
      await after;
      return Promise.all(results);
    };
  }

  /** @param {Call} call @param {string} key */
  #readInOrder(call, key) {
    const { namespace, after } = call;
    const name = namespace.prefix + key;
    if (!after && this.#order.isFree(name) && this.#order.isFree(namespace.key)) return this.#read(namespace, name);
    return this.#order.run(claimOf(call, name), () => this.#read(namespace, name));
  }

  /** @param {Namespace} namespace @param {string} name */
  async #read(namespace, name) {
    const { scope } = namespace;
    // Both are asked for now, so that a later `clear` does not show.
    const reading = this.#cache.read(name);
    const readingToken = scope.readToken(false);
    readingToken.catch(ignore);
    const { value: stored, source } = await reading;
    if (!stored) return undefined;
    // With a token older than the value may be, a `clear` would go unseen for as long as the token's shard is unreachable.
    let { value: token } = await (source === "stale" ? scope.readToken(true) : readingToken);
    // While the value was fetched, the process may have heard of the token that it was written with.
    if (source === "cluster" && stored.token !== `@${token}`) token = (await scope.readToken(false)).value;
    namespace.token = token;
    return stored.token === `@${token}` ? stored.value : undefined;
  }

  /** @param {Call} call @param {string} key */
  #remove(call, key) {
    const name = call.namespace.prefix + key;
    return this.#order.run(claimOf(call, name), () => this.#cache.delete(name));
  }

  /** @param {Call} call @param {string} key @param {unknown} value @param {number} ttlMs */
  #store(call, key, value, ttlMs) {
    const { namespace } = call;
    const name = namespace.prefix + key;
    // Without a token nobody could read the value, but the one that it replaces must go.
    const send = (/** @type {unknown} */ token) => (token === undefined ? this.#cache.delete(name) : this.#cache.set(name, { token: `@${token}`, value }, { ttlMs }));
    // This waits for no earlier write of the key, or a busy key would get one write per round trip.
    const confirming = this.#order.run({ names: [], group: namespace.key }, () => namespace.scope.confirmToken());
    confirming.catch(ignore);
    return this.#order.run(claimOf(call, name), async (hold) => {
      const assumed = namespace.token;
      let writing = assumed === undefined ? undefined : send(assumed);
      writing?.catch(ignore);
      const corrected = confirming.then((token) => {
        namespace.token = token;
        if (!writing || token !== assumed) writing = send(token);
        return token !== undefined;
      });
      hold(corrected);
      const isStored = await corrected;
      // The read keeps the token in the cache, for an outage.
      await Promise.all([writing, isStored && namespace.scope.lastToken()]);
      return isStored;
    });
  }
}
