// Loads: one a key, in this process and among all processes.
//
// What a loader brings is written only if nobody has written or deleted the key since the loader began: its VERSION is asked for
// first. The loader holds a *lease*, a key of its own beside the value. Other processes wait until that is gone instead of loading too.
import { randomUUID } from "node:crypto";
import { isRefused } from "./errors.js";
import { Flights } from "./flights.js";
import { nameOf, slotOf } from "./keys.js";
import { transact } from "./position.js";
import { SlotVersions } from "./slot_versions.js";
import { UnsentError } from "./transport.js";
import { within } from "./within.js";

/** @import { Key, Loader, Policy } from "../index.js" */
/** @import { Content } from "./content.js" */
/** @import { Follower } from "./follower.js" */
/** @import { Log } from "./l1.js" */
/** @import { Remote } from "./remote.js" */

/** A loader that outlives its callers is given up after this, and so many loads are under way before no more such are begun. */
const LONGEST_LOAD_MS = 60_000;
export const MAX_LOADS = 16_384;
/** A cache that hears of a key and not of its lease looks so often whether a load has ended without a value. */
const LEASE_POLL_MS = 250;

/**
 * One key's load. `given` is the key as the application wrote it. `isAway`: the cluster isn't asked. A value there with `dueMs` or less
 * to live is to be replaced.
 * @typedef {{ key: string, given: Key, load: Loader<any, any>, content: Content, policy?: Policy, isAway?: boolean, dueMs?: number }} Job
 */

/**
 * A lease that is ours. When the loader began the key had this `version`, and the source had every change up to `index` of the `log`.
 * @typedef {{ token: string, version: string, log: Log | undefined, index: number }} Lease
 */

/**
 * What the cache is told.
 * @typedef {object} Cache
 * @property {(key: string) => void} forget Something newer than what it knows is in the cluster.
 * @property {(key: string, error: unknown) => void} loaded A loader has ended.
 * @property {import("./deferred_loads.js").DeferredLoads} deferred Keeps what is loaded without the cluster.
 * @property {import("./written_values.js").WrittenValues} values
 * @property {import("./writer.js").Writer["storeLoaded"]} store
 * @property {(error: unknown) => undefined} uncached The cluster has failed a load, which goes on without it.
 */

export class Loads {
  #flights;
  #remote;
  #follower;
  #options;
  #cache;
  #slotVersions;
  /** How many loads are under way, by slot. @type {Map<number, number>} */
  #crowds = new Map();

  /**
   * @param {Remote} remote @param {Follower} follower
   * @param {Record<"absentTtlMs" | "leaseMs" | "loadHardTimeoutMs" | "maxStalenessMs" | "ttlMs", number> & { decodeLoaded: boolean }} options
   * @param {Cache} cache
   */
  constructor(remote, follower, options, cache) {
    this.#flights = new Flights(options.maxStalenessMs);
    this.#remote = remote;
    this.#follower = follower;
    this.#options = options;
    this.#cache = cache;
    this.#slotVersions = new SlotVersions(remote, follower);
  }

  get size() {
    return this.#flights.size;
  }

  /** The key has changed. @param {string} key @param {Log} log @param {number} index */
  outdate(key, log, index) {
    this.#flights.outdate(key, log, index);
  }

  /** Any of these keys may have. @param {(key: string) => boolean} isNamed */
  outdateAll(isNamed) {
    this.#flights.outdateAll(isNamed);
  }

  /** This process has written the key. @param {string} key */
  leave(key) {
    this.#flights.leave(key);
  }

  leaveAll() {
    this.#flights.leaveAll();
  }

  /** @param {Job} job */
  join(job) {
    return this.#flights.join(job.key, this.#follower.logAt(job.key), performance.now(), (_, place) => {
      const slot = slotOf(job.key);
      this.#count(slot, 1);
      return this.#load(job, place).finally(() => this.#count(slot, -1));
    });
  }

  /** @param {number} slot @param {number} more */
  #count(slot, more) {
    const count = (this.#crowds.get(slot) ?? 0) + more;
    if (count) this.#crowds.set(slot, count);
    else this.#crowds.delete(slot);
  }

  /** @param {Job} job @param {import("./flights.js").Place} place */
  async #load(job, place) {
    const token = randomUUID();
    const turn = job.isAway ? undefined : await this.#lease(job, token).catch((error) => {
      // It may have been taken all the same.
      if (!isRefused(error) && !(error instanceof UnsentError)) this.#release(job.key, token);
      return this.#cache.uncached(error);
    });
    this.#cache.deferred.drop(job.key);
    if (turn?.loaded !== undefined) return turn.loaded;
    const log = this.#follower.logAt(job.key);
    const index = log ? Math.max(log.index, log.confirmed) : 0;
    place(log, index);
    const run = () => this.#run(job, turn && { token, version: turn.version, log, index });
    // Without a log its value cannot be offered again.
    return turn && !log ? this.#slotVersions.holding(run) : run();
  }

  /** @param {Job} job @param {Lease | undefined} lease */
  async #run({ key, given, load, content, policy }, lease) {
    const { absentTtlMs, decodeLoaded, leaseMs } = this.#options;
    const { ttlMs = this.#options.ttlMs, loadHardTimeoutMs = this.#options.loadHardTimeoutMs } = policy ?? {};
    const defer = !lease && this.#remote.breakerOf(key).isOpen ? this.#cache.deferred.begin(key, content) : undefined;
    try {
      const longest = loadHardTimeoutMs < Infinity ? Math.max(loadHardTimeoutMs, LONGEST_LOAD_MS) : leaseMs;
      const value = (await within("the loader", Promise.resolve(load(given)), longest)) ?? null;
      const text = lease || decodeLoaded ? content.encode(value) : "";
      const result = decodeLoaded ? content.decode(key, text) : value;
      const lifetime = Math.ceil(value === null ? absentTtlMs : ttlMs);
      if (lease) await this.#finish(key, lease, text, lifetime);
      defer?.(value, lifetime);
      this.#cache.loaded(key, undefined);
      return result;
    } catch (error) {
      if (lease) await this.#release(key, lease.token);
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
      const [, holder, text, ttl, version] = await remote.send(key, (client) => remote.withLease(key, (lease) => {
        released = this.#endOfLoad(key, lease, leaseMs); // listens before it asks, so it can't miss the end
        // After a reconnect this is sent again, and may find its own lease.
        const take = [["set", nameOf(lease), token, "PX", leaseMs, "NX"], ["get", nameOf(lease)]];
        return transact(client, ...take, ["get", name], ["pttl", name], ["call", "version", name]);
      }));
      const loaded = Number(ttl) >= 0 && Number(ttl) <= dueMs ? undefined : content.decodeKnown(key, text);
      if (loaded !== undefined) {
        if (holder === token) await this.#releaseInCalm(key, token);
        this.#cache.forget(key);
        this.#cache.values.doubt(key);
        return { loaded, version };
      }
      if (holder === token) return { version };
      await Promise.race([released, this.#follower.changeOf(key, leaseMs)]);
    }
  }

  /** Resolves when another's load may have ended. @param {string} key @param {string} lease @param {number} leaseMs */
  #endOfLoad(key, lease, leaseMs) {
    const follower = this.#follower;
    return follower.logAt(lease) ? follower.changeOf(lease, leaseMs) : follower.changeOf(key, Math.min(leaseMs, LEASE_POLL_MS));
  }

  /**
   * Keeps what was loaded, unless the key has changed meanwhile, and gives the lease back: in the same transaction, unless that could
   * void other loads (slot_versions.js). It is no script, since the user may lack `@scripting`.
   * @param {string} key @param {Lease} lease @param {string} text @param {number} ttlMs
   */
  async #finish(key, { token, version, log, index }, text, ttlMs) {
    const isAlone = this.#crowds.get(slotOf(key)) === 1;
    /** @param {string} version */
    const store = (version) => this.#cache.store(key, version, text, ttlMs, ...(isAlone ? [this.#removal(key, token)] : []));
    try {
      if (!(await store(version)) && log) await this.#slotVersions.holding(() => this.#slotVersions.retry(key, { log, index, version }, store));
    } catch (error) {
      this.#cache.uncached(error);
      this.#release(key, token); // a full cluster refuses the whole transaction
      return;
    } finally {
      this.#cache.forget(key);
    }
    if (!isAlone) await this.#releaseInCalm(key, token);
  }

  /** The caller doesn't wait for a lease that is held back. @param {string} key @param {string} token */
  async #releaseInCalm(key, token) {
    const calm = this.#slotVersions.calm();
    if (calm) calm.then(() => this.#release(key, token));
    else await this.#release(key, token);
  }

  /** If that fails, the lease expires. @param {string} key @param {string} token */
  async #release(key, token) {
    // The client finds the node by a command that it knows.
    await this.#remote.send(key, (client) => transact(client, ["exists", nameOf(key)], this.#removal(key, token))).catch(() => {});
  }

  /** @param {string} key @param {string} token */
  #removal(key, token) {
    return ["call", "delex", nameOf(this.#remote.leaseOf(key)), "IFEQ", token];
  }
}
