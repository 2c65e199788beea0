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
import { Drain, accept } from "./drain.js";
import { MisdirectedError, isRefused, reporter } from "./errors.js";
import { Flights } from "./flights.js";
import { Follower } from "./follower.js";
import { HitReports } from "./hit_reports.js";
import { bytesOf, idOf, join, nameOf, slotOf, slotsIn } from "./keys.js";
import { L1 } from "./l1.js";
import { Link } from "./link.js";
import { Loads, MAX_LOADS } from "./loads.js";
import { Newest } from "./newest.js";
import { orderOf } from "./order.js";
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
import { WrittenValues } from "./written_values.js";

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
  decodeLoaded: false,
  codec: { encode: JSON.stringify, decode: JSON.parse },
};

/** While there is a last value, a loader that has failed is left alone for so long. */
const RETRY_MS = 1_000;
/** Keys that are known to hold a scope's word. A scope names its key again before each use. */
const MAX_SCOPES = 10_000;

/** @typedef {{ value: any, source: "near" | "cluster" | "loader" | "stale" }} Read */
/** What may be served as stale: decoded, or as text. @typedef {{ value?: unknown, text?: string, retryAt: number }} Last */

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
  #values;
  #order;
  #drain;
  #startup;
  #isStarting = false;
  /** From the call of `close` on. */
  #closing = new AbortController();
  /** From when accepted work has ended. */
  #closed = new AbortController();
  /** @type {Promise<void> | undefined} */
  #ending;
  /** @type {import("./batch.js").Reserve<[id: string, write: unknown]>} */
  #reserveWrite = ([id], start, ready) => {
    const key = this.#idOf(nameOf(id));
    return accept(this, this.#order.enqueue(key, start, { isByKey: true, ready }));
  };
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
    const order = (this.#order = orderOf(client, remote.client !== client));
    const closing = this.#closing.signal;
    const values = (this.#values = new WrittenValues(this.#options, { remote, follower, closed: closing }));
    // A scope's token that was made up in an outage is nobody else's.
    const mayStore = (/** @type {string} */ key) => !this.#scopes?.has(key) && !recovery.waiting(key, performance.now());
    /** @type {Writer["storeLoaded"]} */
    const store = (...what) => this.#writer.storeLoaded(...what);
    this.#deferred = new DeferredLoads(this.#options, { remote, follower, mayStore, store, values, forget: this.#forget.bind(this), closed: closing, report });
    this.#loads = new Loads(remote, follower, this.#options, {
      forget: (key) => this.#forget(key),
      loaded: (key, error) => this.#tell("loaded", String(this.#keyOf(key)), error),
      deferred: this.#deferred,
      values,
      store,
      uncached: (error) => this.#reportRefusal(error, "a value was not cached"),
    });
    remote.logAt = (key) => follower.logAt(key);
    this.#hitReports = new HitReports(this.#l1, link, follower);
    const newest = newestWins ? new Newest(id) : undefined;
    const written = (/** @type {string} */ key) => {
      this.#loads.leave(key);
      this.#deferred.drop(key);
      values.drop(key);
      this.#forget(key);
    };
    this.#drain = new Drain(this, client, order, () => recovery.size);
    const ending = { closing, closed: this.#closed.signal, accept: this.#drain.add.bind(this.#drain) };
    this.#writer = new Writer({ remote, follower, recovery, newest, l1: this.#l1, order, values, options: this.#options, ...ending, written, report });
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
    return forAll([...keys], (key) => this.get(key), (key, start, ready) => this.#order.enqueue(this.#idOf(key), start, { isByKey: true, ready }));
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
    return together(await forAll([...writes], ([, send]) => send(), this.#reserveWrite));
  }

  /** @param {Key} key */
  async delete(key) {
    const id = this.#idOf(key);
    return this.#checked(id, this.#writer.delete(id));
  }

  /** @param {(batch: Batch) => unknown} [request] @returns {any} */
  batch(request) {
    const batch = new Batch(this, this.#prepare.bind(this), this.#reserveWrite);
    if (!request) return batch;
    const failed = async (/** @type {unknown} */ error) => {
      await batch.abort().catch((cause) => this.#report(cause, "the keys of a failed batch were not removed"));
      throw error;
    };
    return accept(this, (async () => request(batch))().then((result) => batch.commit().then(() => result), failed));
  }

  /** @param {Key} given @param {any} value @param {() => Promise<unknown>} store @param {Lifetime} [lifetime] */
  async writeThrough(given, value, store, { ttlMs = this.#options.ttlMs } = {}) {
    const key = this.#idOf(given);
    const writing = this.#writer.writeThrough(key, this.#content.encode(value), Math.ceil(ttlMs), async () => {
      try {
        await store();
      } catch (error) {
        // Nobody knows what the source has done.
        await this.delete(given).catch((cause) => this.#report(cause, "a key was not removed after its source had failed"));
        throw error;
      }
    });
    return accept(this, writing.then((sent) => this.#ofScopes?.tokens.after(key, sent) ?? sent));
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
    return (this.#ending ??= this.#close());
  }

  async #close() {
    this.#closing.abort();
    this.#hitReports.close();
    const saving = this.#startup?.close();
    // Keyv calls its store some ticks after the application has called it.
    if (this.#ofScopes) this.#drain.add(nextTurn().then(() => this.#ofScopes?.tokens.finish()));
    await this.#drain.close(this.#options.hardTimeoutMs, () => {
      this.#closed.abort();
      if (this.#drain.left > this.#recovery.size) this.#report("the cache was closed before all its writes were answered");
      this.#recovery.giveUpAll("the cache was closed");
      this.#follower.close();
      this.#remote.close();
    });
    await saving;
    await nextTurn(); // listeners have heard what was given up
  }

  /** @returns {import("./scope.js").Shared} */
  #prepareScopes() {
    this.#scopes = new LRUCache({ max: MAX_SCOPES });
    this.#drain.lags = true;
    const tokens = new Tokens({
      remote: this.#remote,
      words: this.#words,
      maxDeferred: this.#options.maxIntents,
      closed: this.#closed.signal,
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
    return this.#ofScopes ? accept(this, this.#ofScopes.tokens.beside(key, writing)) : writing;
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
    this.#values.change(log, key, index, performance.now());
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
    if (isAll) this.#l1.changeAll(log, index);
    else this.#l1.changeSlots(log, ranges, index);
    this.#recovery.changeSlots(log, ranges, index);
    const slots = new Set(slotsIn(ranges));
    this.#values.dropAll((key, own) => (isAll && own === log) || slots.has(slotOf(key)));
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

  /**
   * Gives a promise only for a miss.
   * @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] @returns {Read | Promise<Read>}
   */
  #lookUp(key, given, load, policy) {
    if (this.#order.isQueued(key)) return this.#lookUpInOrder(key, given, load, policy);
    const now = performance.now();
    const unwritten = this.#recovery.waiting(key, now - (policy?.staleForMs ?? this.#options.staleForMs));
    const isNewest = unwritten && unwritten.text !== null && !unwritten.isOvertaken;
    if (unwritten && (isNewest || !load)) return this.#answer("stale", this.#contentOf(key).decode(key, unwritten.text));
    if (unwritten) return this.#miss(key, given, load, policy, true);
    const entry = this.#l1.find(key, now);
    if (!entry || (entry.value === undefined && load)) {
      if (this.#order.isBlocked(key, true)) return this.#lookUpInOrder(key, given, load, policy);
      const write = this.#writer.pending.get(key);
      return write ? this.#readBehind(write, key, given, load, policy) : this.#miss(key, given, load, policy, false);
    }
    const refreshAt = policy?.refreshAt ?? this.#options.refreshAt;
    if (load && refreshAt < 1) this.#refreshIfDue(entry, refreshAt, now, { key, given, load, policy });
    this.#counts.near++; // by name: the computed one in `#answer` is slow
    return { value: entry.value, source: "near" };
  }

  /** @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] */
  #lookUpInOrder(key, given, load, policy) {
    return this.#order.enqueue(key, () => this.#lookUp(key, given, load, policy), { isByKey: true });
  }

  /**
   * A read that this process cannot answer by itself. `isUnwritten`: a deferred write makes all that is known of the key void.
   * @param {string} key @param {Key} given @param {Loader<any, any> | undefined} load @param {Policy | undefined} policy
   * @param {boolean} isUnwritten @returns {Promise<Read>}
   */
  async #miss(key, given, load, policy, isUnwritten) {
    const now = performance.now();
    const content = this.#contentOf(key);
    const findLast = this.#lastOf(key, now, policy, isUnwritten);
    const last = findLast();
    const breaker = this.#remote.breakerOf(key);
    if (last && (isUnwritten || (load && now < last.retryAt) || !breaker.admits(now))) return this.#answerStale(key, last);

    let isAway = isUnwritten || (!last && load !== undefined && !breaker.admits(now));
    try {
      const isPatient = !last && !(load && breaker.isOpen);
      const fetched = isAway ? undefined : await this.#fetch(key, content, breaker, isPatient);
      if (fetched !== undefined || !load) return this.#answer("cluster", fetched);
    } catch (error) {
      // What is loaded takes the place of a value that cannot be decoded.
      isAway = !(error instanceof UndecodableError);
      if (last || load) this.#reportRefusal(error, "a value was not read from the cluster");
      if (last && isAway) return findLast() === last ? this.#answerStale(key, last) : this.#lookUp(key, given, load, policy);
      if (!load) throw error;
    }
    return this.#load({ key, given, load, content, policy, isAway }, findLast);
  }

  /** Asks the loader, and falls back on the last value. @param {Job} job @param {() => Last | undefined} findLast */
  async #load(job, findLast) {
    const { loadSoftTimeoutMs = this.#options.loadSoftTimeoutMs, loadHardTimeoutMs = this.#options.loadHardTimeoutMs } = job.policy ?? {};
    const softMs = findLast() ? loadSoftTimeoutMs : Infinity;
    try {
      if (Math.min(softMs, loadHardTimeoutMs) < Infinity && this.#loads.size >= MAX_LOADS) throw new Error(`${MAX_LOADS} keys are being loaded`);
      const loading = within("the loader", this.#loads.join(job), loadHardTimeoutMs);
      return this.#answer("loader", await within("the loader", loading, softMs).catch((error) => (findLast() ? Promise.reject(error) : loading)));
    } catch (error) {
      const last = findLast();
      if (!last || error instanceof UndecodableError) throw error;
      last.retryAt = performance.now() + RETRY_MS;
      return this.#answerStale(job.key, last);
    }
  }

  /**
   * Gives how to find the last value for a read that begins `now`. The read looks again after each wait, in which the key may be deleted.
   * @param {string} key @param {number} now @param {Policy | undefined} policy @param {boolean} isUnwritten @returns {() => Last | undefined}
   */
  #lastOf(key, now, policy, isUnwritten) {
    const staleForMs = policy?.staleForMs ?? this.#options.staleForMs;
    const loaded = this.#deferred.find(key, now, staleForMs);
    if (!loaded) return () => (isUnwritten ? undefined : (this.#l1.findLast(key, now, staleForMs) ?? this.#values.find(key, now, staleForMs)));
    const newestChange = () => loaded.log?.newestChange(key, slotOf(key));
    const known = newestChange();
    return () => (newestChange() === known ? loaded : undefined);
  }

  /** @param {string} key @param {Last} last */
  #answerStale(key, last) {
    return this.#answer("stale", "value" in last ? last.value : this.#contentOf(key).decode(key, last.text ?? null));
  }

  /**
   * A read behind a write of this cache gets that write's value, so later writes need not wait for it. If anybody may have written
   * since, it asks the cluster.
   * @param {import("./writer.js").Pending} write @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy]
   */
  #readBehind({ text, outcome, log, index, at, place, timed }, key, given, load, policy) {
    const { maxStalenessMs, softTimeoutMs, staleForMs } = this.#options;
    const isChanged = place.isFollowed() || (log !== undefined && log.newestChange(key, slotOf(key)) > index);
    const isNewest = !isChanged && performance.now() - at < maxStalenessMs;
    if (isChanged && timed?.socket) return this.#miss(key, given, load, policy, false);
    const isPatient = !(policy?.staleForMs ?? staleForMs) && !(load && this.#remote.breakerOf(key).isOpen);
    const ended = isPatient ? outcome : within("the cluster", outcome, softTimeoutMs).catch(() => "later");
    return ended.then((sent) => {
      const isKnown = ((sent === "later" && !place.isFollowed()) || (sent === "now" && isNewest)) && (text !== null || !load);
      if (!isKnown) return this.#miss(key, given, load, policy, sent === "later" && load !== undefined);
      return this.#answer(sent === "now" ? "cluster" : "stale", this.#contentOf(key).decode(key, text));
    });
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
    if (this.#order.isApart) this.#order.hold(key, flight);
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
    // A read that has waited for one write may end while the next is under way.
    const isNewest = isCurrent() && !this.#writer.pending.has(key);
    if (isNewest) this.#supersede(key, text);
    const value = content.decode(key, text);
    const log = this.#follower.logOf(history, key, slot);
    log?.breaker.answered(performance.now());
    place(log, index);
    if (log && isNewest) {
      const read = { value, bytes: text?.length ?? 0, log, index, askedAt, ttl: ttl < 0 ? Infinity : ttl };
      if (this.#l1.keep(key, read, performance.now())) log.confirm(index);
    }
    return value;
  }

  /** A fetch has found this text, so the last value is void unless it has merely expired. @param {string} key @param {string | null} text */
  #supersede(key, text) {
    if (text === null) {
      this.#l1.missed(key, performance.now());
      this.#values.missed(key, performance.now());
    } else {
      this.#l1.forget(key);
      this.#values.drop(key);
    }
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
