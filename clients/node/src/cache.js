// The near cache: values in this process, behind them the cluster, behind that whatever a loader asks.
//
// This file has the public class and connects its parts: reads.js answers reads, writer.js sends writes, follower.js reads the
// invalidation logs, and changes.js takes what has changed to all who hold something of a key.
//
// Behind the public methods a key is its id (keys.js), with the client's `keyPrefix` in front.
import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";
import { LRUCache } from "lru-cache";
import { Batch, forAll, together } from "./batch.js";
import { Changes } from "./changes.js";
import { Content } from "./content.js";
import { Database } from "./database.js";
import { DeferredLoads } from "./deferred_loads.js";
import { Drain, accept } from "./drain.js";
import { reportRefusal, reporter } from "./errors.js";
import { Flights } from "./flights.js";
import { Follower } from "./follower.js";
import { Hearing } from "./hearing.js";
import { HitReports } from "./hit_reports.js";
import { idOf, idUnder, nameOf, nameUnder } from "./keys.js";
import { L1, hasRoom } from "./l1.js";
import { Link } from "./link.js";
import { Loads } from "./loads.js";
import { Newest } from "./newest.js";
import { settingsOf } from "./options.js";
import { orderOf } from "./order.js";
import { Reads } from "./reads.js";
import { Recovery } from "./recovery.js";
import { Remote } from "./remote.js";
import { scan } from "./scan.js";
import { Scope, wordCodec } from "./scope.js";
import { Startup } from "./startup.js";
import { Tokens } from "./tokens.js";
import { WriteBehind } from "./write_behind.js";
import { Writer } from "./writer.js";
import { WrittenValues } from "./written_values.js";

export { PositionFile } from "./position_file.js";

/** @import { Cluster, Redis } from "ioredis" */
/** @import { Events, Key, Lifetime, Loader, NearCache as Interface, Options, Policy } from "../index.js" */

/** Keys that are known to hold a scope's word. A scope names its key again before each use. */
const MAX_SCOPES = 10_000;
/** The events that come from the logs. */
const OF_CHANGES = /** @type {const} */ (["changed", "dropped"]);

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
  #database;
  #hitReports;
  #changes;
  #reads;
  #deferred;
  #recovery;
  #writer;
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

  /** @param {Cluster | Redis} client @param {Options} [options] */
  constructor(client, options = {}) {
    super();
    this.#client = client;
    this.#options = settingsOf(options);
    const { codec, hardTimeoutMs, maxIntents, maxStalenessMs, name, newestWins } = this.#options;
    const [id, report] = [randomBytes(8).toString("hex"), this.#report];
    this.#content = new Content(codec);
    this.#words = new Content(wordCodec(codec));
    const l1 = (this.#l1 = new L1(this.#options));
    const fetches = new Flights(maxStalenessMs);
    const remote = (this.#remote = new Remote(client, hardTimeoutMs, this.#tell, report));
    /** @type {import("./recovery.js").Ended} */
    const ended = (key, how) => this.#tell("ended", String(this.#keyOf(key)), how);
    const recovery = (this.#recovery = new Recovery(maxIntents, ended, report));
    /** @type {import("./follower.js").Audience} */
    const audience = { change: (...change) => changes.change(...change), changeSlots: (...change) => changes.changeSlots(...change) };
    const forget = (/** @type {string} */ key) => this.#changes.forget(key);
    const hearing = new Hearing(this, remote.prefix, { prefixes: this.#options.prefixes, hasRoom: hasRoom(this.#options) });
    const database = (this.#database = new Database(remote.client, { selected: () => this.#leaveDatabase(), switched: (number) => this.#restartIn(number) }));
    const link = new Link(client, { id, name }, database.number, report);
    /** @type {import("./follower.js").Demand} */
    const demand = {
      hits: () => this.#reads.counts.near,
      isNeeded: (now) => OF_CHANGES.some((event) => this.listenerCount(event)) || this.#hasWork(loads) || this.#reads.keepsLastValues(now),
    };
    const parts = { client: remote.client, link, hearing, database, audience, demand, tell: this.#tell, report };
    const follower = (this.#follower = new Follower(parts, this.#options));
    const order = (this.#order = orderOf(client, remote.client !== client));
    const closing = this.#closing.signal;
    const values = new WrittenValues(this.#options, { remote, follower, closed: closing });
    // A scope's token that was made up in an outage is nobody else's.
    const mayStore = (/** @type {string} */ key) => !this.#scopes?.has(key) && !recovery.waiting(key, performance.now());
    /** @type {Writer["storeLoaded"]} */
    const store = (...what) => this.#writer.storeLoaded(...what);
    const deferred = (this.#deferred = new DeferredLoads(this.#options, { remote, follower, mayStore, store, values, forget, closed: closing, report }));
    const loads = new Loads(remote, follower, this.#options, {
      forget,
      loaded: (key, error) => this.#tell("loaded", String(this.#keyOf(key)), error),
      deferred,
      values,
      store,
      uncached: (error) => reportRefusal(report, error, "a value was not cached"),
    });
    const holders = { l1, values, recovery, deferred, fetches, loads };
    const changes = (this.#changes = new Changes(holders, (key) => this.#tellChange(key)));
    remote.logAt = (key) => follower.logAt(key);
    this.#hitReports = new HitReports(this.#l1, link, follower);
    const newest = newestWins ? new Newest(id) : undefined;
    this.#drain = new Drain(this, client, order, () => recovery.size);
    const ending = { closing, closed: this.#closed.signal, accept: this.#drain.add.bind(this.#drain) };
    const written = (/** @type {string} */ key) => changes.written(key);
    const shared = { remote, follower, order, options: this.#options, report };
    const writer = (this.#writer = new Writer({ ...shared, ...ending, database, recovery, newest, l1, values, written }));
    this.#reads = new Reads({ ...shared, ...holders, writer, contentOf: (key) => this.#contentOf(key) });
    if (!this.#options.positions && !this.#options.onFirstSync && !this.#options.onColdStart) return;
    this.#startup = new Startup(this.#options, follower, report);
    this.#isStarting = true;
    this.#startup.ready.then(() => (this.#isStarting = false), () => {});
  }

  // Not by the event `newListener`, which `removeAllListeners` would end. `once` and `prependOnceListener` call these.

  /** @param {any} event @param {any} listener */
  on(event, listener) {
    this.#noteListener(event);
    return super.on(event, listener);
  }

  /** @param {any} event @param {any} listener */
  addListener(event, listener) {
    this.#noteListener(event);
    return super.addListener(event, listener);
  }

  /** @param {any} event @param {any} listener */
  prependListener(event, listener) {
    this.#noteListener(event);
    return super.prependListener(event, listener);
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
      return this.#isStarting ? this.#lookUpOnceStarted(key, given, load, policy) : Promise.resolve(this.#reads.lookUp(key, given, load, policy));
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
    this.#follower.listen();
    return this.#isStarting ? [] : this.#follower.positions();
  }

  stats() {
    const waiting = this.#recovery.size + this.#deferred.waiting;
    return { ...this.#reads.counts, ...this.#follower.counts, ...this.#recovery.counts, waiting, entries: this.#l1.size };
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
      this.#database.close();
      this.#follower.close();
      this.#remote.close();
    });
    await saving;
    await nextTurn(); // listeners have heard what was given up
  }

  /** @param {any} event */
  #noteListener(event) {
    if (OF_CHANGES.includes(event)) this.#follower.listen();
  }

  /** Whether a write or a load is under way or deferred. @param {Loads} loads */
  #hasWork(loads) {
    return this.#writer.pending.size + this.#recovery.size + this.#deferred.size + loads.size > 0;
  }

  #leaveDatabase() {
    this.#changes.forgetAll();
    this.#writer.leaveDatabase();
  }

  /** @param {number} database */
  #restartIn(database) {
    this.#recovery.giveUpAll("the client has selected another database");
    this.#follower.restartIn(database);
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
      learned: (key, token) => token !== this.#l1.findLast(key, performance.now(), Infinity)?.value && this.#changes.forget(key),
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
    return idUnder(this.#remote.prefix, key);
  }

  /** @param {string} key */
  #keyOf(key) {
    return nameUnder(this.#remote.prefix, key);
  }

  /** @param {string} key */
  #tellChange(key) {
    if (!this.listenerCount("changed")) return;
    const name = this.#keyOf(key);
    if (typeof name === "string") this.#tell("changed", name);
    else if (name) this.#tell("changed", name.toString(), name);
  }

  /** @param {string} key */
  #contentOf(key) {
    return this.#scopes?.has(key) ? this.#words : this.#content;
  }

  /** @param {Key} given @param {unknown} value @param {Lifetime} [lifetime] */
  #prepare(given, value, { ttlMs = this.#options.ttlMs } = {}) {
    const key = this.#idOf(given);
    const text = this.#contentOf(key).encode(value);
    return () => this.#checked(key, this.#writer.set(key, text, Math.ceil(ttlMs)));
  }

  /** The value of `read`, with one promise for a hit. @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] */
  #readValue(given, load, policy) {
    try {
      const read = this.#isStarting ? this.read(given, load, policy) : this.#reads.lookUp(this.#idOf(given), given, load, policy);
      return "then" in read ? read.then(valueOf) : Promise.resolve(read.value);
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /** @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] */
  async #lookUpOnceStarted(key, given, load, policy) {
    await this.#startup?.admit(this.#options.hardTimeoutMs);
    return this.#reads.lookUp(key, given, load, policy);
  }
}

/** A `read` that a subclass or a spy has put in its place also gets the calls of `get` and `getOrLoad`. */
const ownRead = NearCache.prototype.read;
