// Loads: one a key, in this process and among all processes.
//
// What a loader brings is written only if nobody has written or deleted the key since the loader began: its VERSION is asked for
// first. The loader holds a *lease*, a key of its own beside the value. Other processes wait until that is gone instead of loading too.
import { randomUUID } from "node:crypto";
import { Flights } from "./flights.js";
import { nameOf } from "./keys.js";
import { transact } from "./position.js";
import { within } from "./within.js";

/** @import { Key, Loader, Policy } from "../index.js" */
/** @import { Content } from "./content.js" */
/** @import { Follower } from "./follower.js" */
/** @import { Remote } from "./remote.js" */

/** A loader that outlives its callers is given up after this, and so many loads are under way before no more such are begun. */
const LONGEST_LOAD_MS = 60_000;
export const MAX_LOADS = 16_384;

/**
 * One key's load. `given` is the key as the application wrote it. `isAway`: the cluster isn't asked. A value there with `dueMs` or less
 * to live is to be replaced.
 * @typedef {{ key: string, given: Key, load: Loader<any, any>, content: Content, policy?: Policy, isAway?: boolean, dueMs?: number }} Job
 */

/**
 * What the cache is told.
 * @typedef {object} Cache
 * @property {(key: string) => void} forget Something newer than what it knows is in the cluster.
 * @property {(key: string, error: unknown) => void} loaded A loader has ended.
 * @property {import("./deferred_loads.js").DeferredLoads} deferred Keeps what is loaded without the cluster.
 * @property {(error: unknown) => undefined} uncached The cluster has failed a load, which goes on without it.
 */

export class Loads {
  #flights;
  #remote;
  #follower;
  #options;
  #cache;

  /**
   * @param {Remote} remote @param {Follower} follower
   * @param {Record<"absentTtlMs" | "leaseMs" | "loadHardTimeoutMs" | "maxStalenessMs" | "ttlMs", number>} options @param {Cache} cache
   */
  constructor(remote, follower, options, cache) {
    this.#flights = new Flights(options.maxStalenessMs);
    this.#remote = remote;
    this.#follower = follower;
    this.#options = options;
    this.#cache = cache;
  }

  get size() {
    return this.#flights.size;
  }

  /** The key has changed. @param {string} key */
  outdate(key) {
    this.#flights.outdate(key);
  }

  /** Any of these keys may have. @param {(key: string) => boolean} isNamed */
  outdateAll(isNamed) {
    this.#flights.outdateAll(isNamed);
  }

  /** This process has written the key. @param {string} key */
  leave(key) {
    this.#flights.leave(key);
  }

  /** @param {Job} job */
  join(job) {
    return this.#flights.join(job.key, this.#follower.logAt(job.key), performance.now(), () => this.#load(job));
  }

  /** @param {Job} job */
  async #load(job) {
    const { key, given, load, content, policy, isAway } = job;
    const { absentTtlMs, leaseMs } = this.#options;
    const { ttlMs = this.#options.ttlMs, loadHardTimeoutMs = this.#options.loadHardTimeoutMs } = policy ?? {};
    const token = randomUUID();
    const lease = isAway ? undefined : await this.#lease(job, token).catch(this.#cache.uncached);
    this.#cache.deferred.drop(key);
    if (lease?.loaded !== undefined) return lease.loaded;
    const defer = !lease && this.#remote.breakerOf(key).isOpen ? this.#cache.deferred.begin(key, content) : undefined;
    try {
      const longest = loadHardTimeoutMs < Infinity ? Math.max(loadHardTimeoutMs, LONGEST_LOAD_MS) : leaseMs;
      const value = (await within("the loader", Promise.resolve(load(given)), longest)) ?? null;
      const lifetime = Math.ceil(value === null ? absentTtlMs : ttlMs);
      if (lease) await this.#finish(key, token, { text: content.encode(value), ttlMs: lifetime, version: lease.version });
      defer?.(value, lifetime);
      this.#cache.loaded(key, undefined);
      return value;
    } catch (error) {
      if (lease) await this.#finish(key, token);
      this.#cache.loaded(key, error);
      throw error;
    }
  }

  /**
   * Waits until nobody else loads the key: then the lease is ours, and this is the key's version; or here is what was loaded.
   * @param {Job} job @param {string} token @returns {Promise<{ loaded?: any, version: string }>}
   */
  async #lease({ key, content, dueMs = -1 }, token) {
    const [remote, name, leaseMs] = [this.#remote, nameOf(key), Math.ceil(this.#options.leaseMs)];
    for (;;) {
      let released;
      const [held, text, ttl, version] = await remote.ask(remote.withLease(key, (lease) => {
        released = this.#follower.changeOf(lease, leaseMs); // listens before it asks, so it can't miss the end
        const take = ["set", nameOf(lease), token, "PX", leaseMs, "NX"];
        return transact(remote.client, take, ["get", name], ["pttl", name], ["call", "version", name]);
      }));
      const loaded = Number(ttl) >= 0 && Number(ttl) <= dueMs ? undefined : content.decodeKnown(key, text);
      if (loaded !== undefined) {
        if (held) await this.#finish(key, token);
        this.#cache.forget(key);
        return { loaded, version };
      }
      if (held) return { version };
      await released;
    }
  }

  /**
   * Keeps what was loaded, unless the key has changed meanwhile, and gives the lease back. In this order: to remove any key of a slot
   * gives the absent ones another version. It is no script, since the user may lack `@scripting`.
   * @param {string} key @param {string} token @param {{ text: string, ttlMs: number, version: string }} [loaded]
   */
  async #finish(key, token, loaded) {
    const [remote, name] = [this.#remote, nameOf(key)];
    // The client finds the node by a command that it knows.
    const first = loaded ? ["set", name, loaded.text, "PX", loaded.ttlMs, "IFVERSION", loaded.version] : ["exists", name];
    const finishing = transact(remote.client, first, ["call", "delex", nameOf(remote.leaseOf(key)), "IFEQ", token]);
    await remote.ask(finishing).catch(this.#cache.uncached);
    if (loaded) this.#cache.forget(key);
  }
}
