// The near cache: values in this process, behind them the cluster, behind that whatever a loader asks.
//
// A read goes through three steps and ends at the first that knows: the L1 (l1.js), the cluster, the loader (loads.js). At most
// one read of a key is under way in each step; others wait for it.
//
// What can't be written is remembered (recovery.js) and written when the cluster is back. Until then this process reads it.
//
// Behind the public methods a key is its id (keys.js), with the client's `keyPrefix` in front.
import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { hostname } from "node:os";
import { setImmediate as nextTurn } from "node:timers/promises";
import { LRUCache } from "lru-cache";
import { Batch, forAll, together } from "./batch.js";
import { Content, UndecodableError } from "./content.js";
import { DeferredLoads } from "./deferred_loads.js";
import { Drain } from "./drain.js";
import { MisdirectedError, isRefused, reporter } from "./errors.js";
import { Flights } from "./flights.js";
import { Follower } from "./follower.js";
import { HitReports } from "./hit_reports.js";
import { bytesOf, idOf, join, nameOf, slotOf, slotsIn } from "./keys.js";
import { L1 } from "./l1.js";
import { Link } from "./link.js";
import { Loads, MAX_LOADS } from "./loads.js";
import { Newest } from "./newest.js";
import { readAt } from "./position.js";
import { Recovery } from "./recovery.js";
import { Remote } from "./remote.js";
import { scan } from "./scan.js";
import { Scope, wordCodec } from "./scope.js";
import { Startup } from "./startup.js";
import { Tokens } from "./tokens.js";
import { within } from "./within.js";
import { WriteBehind } from "./write_behind.js";
import { Writer } from "./writer.js";

export { PositionFile } from "./position_file.js";

/** @import { Cluster, Redis } from "ioredis" */
/** @import { Events, Key, Lifetime, Loader, NearCache as Interface, Options, Policy } from "../index.js" */
/** @import { Breaker } from "./breaker.js" */
/** @import { Place } from "./flights.js" */
/** @import { Entry, Log } from "./l1.js" */
/** @import { Job } from "./loads.js" */

const DEFAULTS = {
  maxEntries: 10_000,
  maxBytes: 64 << 20,
  maxStalenessMs: 2_000,
  ttlMs: 300_000,
  absentTtlMs: 30_000,
  staleForMs: 0,
  softTimeoutMs: 100,
  hardTimeoutMs: 5_000,
  loadSoftTimeoutMs: Infinity,
  loadHardTimeoutMs: Infinity,
  refreshAt: 1,
  leaseMs: 5_000,
  maxIntents: 10_000,
  newestWins: false,
  codec: { encode: JSON.stringify, decode: JSON.parse },
};

/** While there is a last value, a loader that has failed is left alone for so long. */
const RETRY_MS = 1_000;
/** Keys that are known to hold a scope's word. A scope names its key again before each use. */
const MAX_SCOPES = 10_000;

/** @param {{ value: any }} read */
const valueOf = ({ value }) => value;

/**
 * Tells an event, if anybody listens: when what is being done now is done. So a listener finds the cache as it is then, and what it
 * throws is its own affair. What waits is bounded by what one reply of the cluster brings.
 * @typedef {<E extends keyof Events>(name: E, ...told: Events[E]) => void} Tell
 */

/** @extends {EventEmitter<Events>} @implements {Interface} */
export class NearCache extends EventEmitter {
  #client;
  #options;
  #content;
  #words;
  /** @type {LRUCache<string, true> | undefined} */
  #scopes;
  /** From the first scope on. @type {import("./scope.js").Shared | undefined} */
  #ofScopes;
  #remote;
  #l1;
  #follower;
  #hitReports;
  #fetches;
  #loads;
  #deferred;
  #recovery;
  #writer;
  #drain;
  #startup;
  #isStarting = false;
  #closing = new AbortController();
  /** @type {Tell} */
  #tell = (name, ...told) => {
    if (this.listenerCount(name)) process.nextTick(() => this.emit(name, .../** @type {any} */ (told)));
  };
  #report = reporter(this);
  #counts = { near: 0, cluster: 0, loader: 0, stale: 0 };

  /** @param {Cluster | Redis} client @param {Options} [options] */
  constructor(client, options = {}) {
    if (/** @type {any} */ (client.options).db) throw new Error("the near cache needs a client of database 0");
    super();
    const given = /** @type {Options} */ (Object.fromEntries(Object.entries(options ?? {}).filter(([, value]) => value !== undefined)));
    this.#client = client;
    this.#options = { ...DEFAULTS, name: `${hostname()}:${process.pid}`, ...given };
    const { codec, hardTimeoutMs, maxIntents, maxStalenessMs, name, newestWins } = this.#options;
    const [id, report] = [randomBytes(8).toString("hex"), this.#report];
    this.#content = new Content(codec);
    this.#words = new Content(wordCodec(codec));
    this.#l1 = new L1(this.#options);
    this.#fetches = new Flights(maxStalenessMs);
    const remote = (this.#remote = new Remote(client, hardTimeoutMs, this.#tell, report));
    /** @type {import("./recovery.js").Ended} */
    const ended = (key, how) => this.#tell("ended", String(this.#keyOf(key)), how);
    const recovery = (this.#recovery = new Recovery(maxIntents, ended, report));
    const audience = { change: this.#change.bind(this), changeSlots: this.#changeSlots.bind(this) };
    const link = new Link(client, { id, name }, report);
    const follower = (this.#follower = new Follower(remote.client, link, audience, this.#tell, report));
    // A scope's token that was made up in an outage is nobody else's.
    const mayStore = (/** @type {string} */ key) => !this.#scopes?.has(key) && !recovery.waiting(key, performance.now());
    /** @type {Writer["storeLoaded"]} */
    const store = (...what) => this.#writer.storeLoaded(...what);
    this.#deferred = new DeferredLoads(this.#options, { remote, follower, mayStore, store, forget: this.#forget.bind(this), closed: this.#closing.signal, report });
    this.#loads = new Loads(remote, follower, this.#options, {
      forget: (key) => this.#forget(key),
      loaded: (key, error) => this.#tell("loaded", String(this.#keyOf(key)), error),
      deferred: this.#deferred,
      store,
      uncached: (error) => this.#reportRefusal(error, "a value was not cached"),
    });
    remote.logAt = (key) => follower.logAt(key);
    this.#hitReports = new HitReports(this.#l1, link, follower);
    const newest = newestWins ? new Newest(id) : undefined;
    const written = (/** @type {string} */ key) => {
      this.#loads.leave(key);
      this.#deferred.drop(key);
      this.#forget(key);
    };
    this.#writer = new Writer({ remote, follower, recovery, newest, options: this.#options, closed: this.#closing.signal, written, report });
    this.#drain = new Drain(client, () => (remote.client.status === "reconnecting" ? [] : [...this.#writer.underWay.values()]));
    if (!given.positions && !given.onFirstSync && !given.onColdStart) return;
    this.#startup = new Startup(given, follower, report);
    this.#isStarting = true;
    this.#startup.ready.then(() => (this.#isStarting = false), () => {});
  }

  async ready() {
    await this.#startup?.ready;
  }

  /** @param {Key} key */
  get(key) {
    return this.read === ownRead ? this.#readValue(key) : this.read(key).then(valueOf);
  }

  /** @param {Iterable<Key>} keys */
  getMany(keys) {
    return forAll([...keys], (key) => this.get(key));
  }

  /** @param {Key} key @param {Loader<any, any>} load @param {Policy} [policy] */
  getOrLoad(key, load, policy) {
    return this.read === ownRead ? this.#readValue(key, load, policy) : this.read(key, load, policy).then(valueOf);
  }

  /** @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] @returns {Promise<any>} */
  read(given, load, policy) {
    try {
      const key = this.#idOf(given);
      return this.#isStarting ? this.#lookUpOnceStarted(key, given, load, policy) : Promise.resolve(this.#lookUp(key, given, load, policy));
    } catch (error) {
      return Promise.reject(error); // an async function would cost each hit more
    }
  }

  /** @param {Key} key @param {any} value @param {Lifetime} [lifetime] */
  async set(key, value, lifetime) {
    return this.#prepare(key, value, lifetime)();
  }

  /** @param {Iterable<readonly [Key, any]>} entries @param {Lifetime} [lifetime] */
  async setMany(entries, lifetime) {
    const writes = new Map(Array.from(entries, ([key, value]) => [idOf(key), this.#prepare(key, value, lifetime)]));
    return together(await forAll([...writes.values()], (send) => send()));
  }

  /** @param {Key} key */
  async delete(key) {
    const id = this.#idOf(key);
    return this.#checked(id, this.#writer.delete(id));
  }

  /** @param {(batch: Batch) => unknown} [request] @returns {any} */
  batch(request) {
    const batch = new Batch(this, this.#prepare.bind(this));
    if (!request) return batch;
    const failed = async (/** @type {unknown} */ error) => {
      await batch.abort().catch((cause) => this.#report(cause, "the keys of a failed batch were not removed"));
      throw error;
    };
    return (async () => request(batch))().then((result) => batch.commit().then(() => result), failed);
  }

  /** @param {Key} given @param {any} value @param {() => Promise<unknown>} store @param {Lifetime} [lifetime] */
  async writeThrough(given, value, store, { ttlMs = this.#options.ttlMs } = {}) {
    const key = this.#idOf(given);
    const sent = await this.#writer.writeThrough(key, this.#content.encode(value), Math.ceil(ttlMs), async () => {
      try {
        await store();
      } catch (error) {
        // Nobody knows what the source has done.
        await this.delete(given).catch((cause) => this.#report(cause, "a key was not removed after its source had failed"));
        throw error;
      }
    });
    return this.#checked(key, Promise.resolve(sent));
  }

  /** @param {string} name */
  writeBehind(name) {
    return new WriteBehind(name, this, {
      client: this.#client,
      options: this.#options,
      content: this.#content,
      closed: this.#closing.signal,
      remote: this.#remote,
      writer: this.#writer,
      idOf: (key) => this.#idOf(key),
      report: this.#report,
    });
  }

  /** @param {Key} name @returns {Scope} */
  scope(name) {
    return new Scope(this, name, (this.#ofScopes ??= this.#prepareScopes()));
  }

  positions() {
    return this.#isStarting ? [] : this.#follower.positions();
  }

  stats() {
    const waiting = this.#recovery.size + this.#deferred.waiting;
    return { ...this.#counts, ...this.#follower.counts, ...this.#recovery.counts, waiting, entries: this.#l1.size };
  }

  async savePositions() {
    await this.#startup?.save();
  }

  close() {
    this.#closing.abort();
    this.#hitReports.close();
    this.#follower.close();
    this.#drain.close(() => this.#remote.close());
    this.#startup?.close();
  }

  /** @returns {import("./scope.js").Shared} */
  #prepareScopes() {
    this.#scopes = new LRUCache({ max: MAX_SCOPES });
    const tokens = new Tokens({
      remote: this.#remote,
      words: this.#words,
      maxDeferred: this.#options.maxIntents,
      closed: this.#closing.signal,
      report: this.#report,
      remove: (key) => this.#writer.delete(key),
      learned: (key, token) => token !== this.#l1.findLast(key, performance.now(), Infinity)?.value && this.#forget(key),
      isDeferred: (key) => this.#recovery.waiting(key, performance.now()) !== undefined,
    });
    const mark = (/** @type {Key} */ name) => {
      const key = this.#idOf(name);
      if (!this.#scopes?.get(key)) this.#scopes?.set(key, true);
      return key;
    };
    return { tokens, mark, scan: (start) => scan(this.#remote, start, this.#options.hardTimeoutMs) };
  }

  /** The name of a written key may carry an outdated token. @param {string} key @param {Promise<"now" | "later">} writing */
  #checked(key, writing) {
    return this.#ofScopes?.tokens.beside(key, writing) ?? writing;
  }

  /** @param {Key} key */
  #idOf(key) {
    const { prefix } = this.#remote;
    return idOf(prefix === "" ? key : join(prefix, key));
  }

  /** The application's name for an id; none if it lacks the prefix. @param {string} key */
  #keyOf(key) {
    if (!this.#remote.prefix) return nameOf(key);
    const [bytes, prefix] = [bytesOf(nameOf(key)), bytesOf(this.#remote.prefix)];
    return prefix.equals(bytes.subarray(0, prefix.length)) ? nameOf(idOf(bytes.subarray(prefix.length))) : undefined;
  }

  /** @param {string} key */
  #contentOf(key) {
    return this.#scopes?.has(key) ? this.#words : this.#content;
  }

  /** @param {"near" | "cluster" | "loader" | "stale"} source @param {any} value */
  #answer(source, value) {
    this.#counts[source]++;
    return { value, source };
  }

  /** For a failure that the caller doesn't get. An outage is no error. @param {unknown} error @param {string} what @returns {undefined} */
  #reportRefusal(error, what) {
    if (isRefused(error) && !(error instanceof MisdirectedError)) this.#report(error, what);
  }

  /** @param {Key} given @param {unknown} value @param {Lifetime} [lifetime] */
  #prepare(given, value, { ttlMs = this.#options.ttlMs } = {}) {
    const key = this.#idOf(given);
    const text = this.#contentOf(key).encode(value);
    return () => this.#checked(key, this.#writer.set(key, text, Math.ceil(ttlMs)));
  }

  /** @param {Log} log @param {string} key @param {number} index */
  #change(log, key, index) {
    this.#l1.change(log, key, index, performance.now());
    this.#recovery.change(log, key, index);
    this.#deferred.drop(key);
    this.#fetches.outdate(key, log, index);
    this.#loads.outdate(key, log, index);
    if (!this.listenerCount("changed")) return;
    const name = this.#keyOf(key);
    if (typeof name === "string") this.#tell("changed", name);
    else if (name) this.#tell("changed", name.toString(), name);
  }

  /** @param {Log} log @param {import("./keys.js").Ranges} ranges @param {number} index @param {boolean} isAll */
  #changeSlots(log, ranges, index, isAll) {
    if (isAll) this.#l1.changeAll(log, index, performance.now());
    else this.#l1.changeSlots(log, ranges, index, performance.now());
    this.#recovery.changeSlots(log, ranges, index);
    const slots = new Set(slotsIn(ranges));
    this.#deferred.dropAll((key) => isAll || slots.has(slotOf(key)));
    for (const flights of [this.#fetches, this.#loads]) flights.outdateAll((key) => isAll || slots.has(slotOf(key)));
  }

  /** Something newer than what is known here is in the cluster. @param {string} key */
  #forget(key) {
    this.#l1.forget(key);
    this.#fetches.leave(key);
  }

  /** The value of `read`, with one promise for a hit. @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] */
  #readValue(given, load, policy) {
    try {
      const read = this.#isStarting ? this.read(given, load, policy) : this.#lookUp(this.#idOf(given), given, load, policy);
      return "then" in read ? read.then(valueOf) : Promise.resolve(read.value);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] */
  async #lookUpOnceStarted(key, given, load, policy) {
    await this.#startup?.admit(this.#options.hardTimeoutMs);
    return this.#lookUp(key, given, load, policy);
  }

  /** Gives a promise only for a miss. @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] */
  #lookUp(key, given, load, policy) {
    const now = performance.now();
    const unwritten = this.#recovery.waiting(key, now);
    const isNewest = unwritten && unwritten.text !== null && !unwritten.isOvertaken;
    if (unwritten && (isNewest || !load)) return this.#answer("stale", this.#contentOf(key).decode(key, unwritten.text));
    const entry = unwritten ? undefined : this.#l1.find(key, now);
    if (!entry || (entry.value === undefined && load)) return this.#miss(key, given, load, policy, unwritten !== undefined);
    const refreshAt = policy?.refreshAt ?? this.#options.refreshAt;
    if (load && refreshAt < 1) this.#refreshIfDue(entry, refreshAt, now, { key, given, load, policy });
    this.#counts.near++; // by name: the computed one in `#answer` is slow
    return { value: entry.value, source: "near" };
  }

  /**
   * A read that this process cannot answer by itself. `isUnwritten`: a deferred write makes all that is known of the key void.
   * @param {string} key @param {Key} given @param {Loader<any, any> | undefined} load @param {Policy | undefined} policy
   * @param {boolean} isUnwritten
   */
  async #miss(key, given, load, policy, isUnwritten) {
    const [now, content] = [performance.now(), this.#contentOf(key)];
    const last = this.#deferred.find(key, now, policy?.staleForMs) ?? (isUnwritten ? undefined : this.#l1.findLast(key, now, policy?.staleForMs));
    const breaker = this.#remote.breakerOf(key);
    if (last && (isUnwritten || (load && now < last.retryAt) || !breaker.admits(now))) return this.#answer("stale", last.value);

    let isLoading = false;
    let isAway = isUnwritten || (!last && load !== undefined && !breaker.admits(now));
    try {
      // A write takes several requests, so the connection alone would not keep a read behind it. A turn later it has voided older fetches.
      const writing = !last && !isAway && !breaker.isOpen && this.#writer.underWay.get(key);
      if (writing) await within("the cluster", writing, this.#options.softTimeoutMs).then(nextTurn, () => {});
      const isPatient = !last && !(load && breaker.isOpen);
      const fetched = isAway ? undefined : await this.#fetch(key, content, breaker, isPatient).catch((error) => {
        if (load && error instanceof UndecodableError) return; // what is loaded takes its place
        if (last || load) this.#reportRefusal(error, "a value was not read from the cluster");
        if (last || !load) throw error;
        isAway = true; // with nothing at hand the loader is asked all the same
      });
      if (fetched !== undefined || !load) return this.#answer("cluster", fetched);
      isLoading = true;
      const { loadSoftTimeoutMs = this.#options.loadSoftTimeoutMs, loadHardTimeoutMs = this.#options.loadHardTimeoutMs } = policy ?? {};
      const patience = Math.min(last ? loadSoftTimeoutMs : Infinity, loadHardTimeoutMs);
      if (patience < Infinity && this.#loads.size >= MAX_LOADS) throw new Error(`${MAX_LOADS} keys are being loaded`);
      return this.#answer("loader", await within("the loader", this.#loads.join({ key, given, load, content, policy, isAway }), patience));
    } catch (error) {
      if (!last || error instanceof UndecodableError) throw error;
      if (isLoading) last.retryAt = performance.now() + RETRY_MS;
      return this.#answer("stale", last.value);
    }
  }

  /**
   * From the cluster, and into the L1. Who has something else to go on with isn't patient, and doesn't wait at all while the
   * breaker is open.
   * @param {string} key @param {Content} content @param {Breaker} breaker @param {boolean} isPatient
   */
  async #fetch(key, content, breaker, isPatient) {
    const { hardTimeoutMs, softTimeoutMs } = this.#options;
    const start = this.#fetchAndKeep.bind(this, key, content);
    const flight = this.#fetches.join(key, this.#follower.logAt(key), performance.now(), start);
    if (isPatient) return flight;
    const { isOpen } = breaker;
    return within("the cluster", flight, isOpen ? 0 : Math.min(softTimeoutMs, hardTimeoutMs)).catch((error) => {
      if (!isOpen && !(error instanceof UndecodableError)) breaker.failed(performance.now());
      throw error;
    });
  }

  /** @param {string} key @param {Content} content @param {() => boolean} isCurrent @param {Place} place @returns {Promise<any>} */
  async #fetchAndKeep(key, content, isCurrent, place) {
    const [askedAt, slot, name] = [performance.now(), slotOf(key), nameOf(key)];
    const { history, index, replies } = await this.#remote.send(key, (client) => readAt(client, slot, ["pttl", name], ["get", name]), { isRead: true });
    const [ttl, text] = [Number(replies[0]), replies[1]];
    if (text !== null) this.#deferred.drop(key);
    const value = content.decode(key, text);
    const log = this.#follower.logOf(history, key, slot);
    log?.breaker.answered(performance.now());
    place(log, index);
    if (log && isCurrent()) {
      const read = { value, bytes: text?.length ?? 0, log, index, askedAt, ttl: ttl < 0 ? Infinity : ttl };
      if (this.#l1.keep(key, read, performance.now())) log.confirm(index);
    }
    return value;
  }

  /** Has a value loaded anew in the background. @param {Entry} entry @param {number} refreshAt @param {number} now @param {Omit<Job, "content">} job */
  #refreshIfDue(entry, refreshAt, now, job) {
    const life = entry.until - entry.askedAt;
    if (!(now >= entry.askedAt + life * refreshAt) || now < entry.retryAt || this.#loads.size >= MAX_LOADS) return;
    entry.retryAt = now + RETRY_MS;
    // What another process has refreshed has more time to live than this entry had, halfway to being due.
    const dueMs = life * (1 - refreshAt / 2);
    this.#loads.join({ ...job, content: this.#contentOf(job.key), dueMs }).catch((error) => this.#report(error, "an early refresh has failed"));
  }
}

/** A `read` that a subclass or a spy has put in its place also gets the calls of `get` and `getOrLoad`. */
const ownRead = NearCache.prototype.read;
