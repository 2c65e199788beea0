// The near cache: values in this process, behind them the cluster, behind that whatever a loader asks.
//
// A read goes through three steps and ends at the first that knows: the L1 (l1.js), the cluster, the loader. At most one read
// of a key is under way in each step; others wait for it. What a loader brings is written only if nobody has written or
// deleted the key since the loader began: its VERSION is asked for first. The loader holds a *lease*, a key of its own beside
// the value. Other processes wait until that is gone instead of loading too.
//
// What can't be written is remembered (recovery.js) and written when the cluster is back. Until then this process reads it.
import { randomUUID } from "node:crypto";
import { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import calculateSlot from "cluster-key-slot";
import { Breaker } from "./breaker.js";
import { Content, UndecodableError } from "./content.js";
import { Flights } from "./flights.js";
import { Follower } from "./follower.js";
import { L1 } from "./l1.js";
import { indexOf, readAt, tagOf, transact } from "./position.js";
import { Recovery } from "./recovery.js";
import { Scope } from "./scope.js";
import { within } from "./within.js";
import { WriteBehind } from "./write_behind.js";

/** @import { Cluster, Redis } from "ioredis" */
/** @import { Events, Lifetime, Loader, NearCache as Interface, Options } from "../index.js" */

const DEFAULTS = {
  maxEntries: 10_000,
  maxBytes: 64 << 20,
  maxStalenessMs: 2_000,
  ttlMs: 300_000,
  absentTtlMs: 30_000,
  staleForMs: 0,
  softTimeoutMs: 100,
  hardTimeoutMs: 5_000,
  leaseMs: 5_000,
  maxIntents: 10_000,
  codec: { encode: JSON.stringify, decode: JSON.parse },
};

/** While there is a last value, a loader that has failed is left alone for so long. */
const RETRY_MS = 1_000;
/** While something waits to be written, that is looked at so often, and so many are written at once. */
const LOOKS_MS = 100;
const AT_ONCE = 64;
/** What a node answers that can't serve a request now, or doesn't know what has become of it. Other errors are the last word. */
const UNSERVED = /^(UNCERTAIN|EXECABORT|CLUSTERDOWN|LOADING|MASTERDOWN|READONLY|TRYAGAIN|MOVED|ASK)\b/;

/** @param {string} key */
const leaseOf = (key) => `{${tagOf(calculateSlot(key))}}:lease:${key}`;

/** @param {any} error */
const isRefused = (error) => error?.name === "ReplyError" && !UNSERVED.test(error.message);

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
  #l1;
  #follower;
  #fetches = new Flights();
  #loads = new Flights();
  #recovery;
  #isReplaying = false;
  /** Keys of writes that nobody waits for any more, but that the client may still send. @type {Map<string, Promise<unknown>>} */
  #late = new Map();
  #closing = new AbortController();
  /** @type {Tell} */
  #tell = (name, ...told) => {
    if (this.listenerCount(name)) process.nextTick(() => this.emit(name, .../** @type {any} */ (told)));
  };
  /** Whether the cluster answers, for those who know no log of the shard. */
  #breaker = new Breaker((isOpen) => this.#tell("breaker", undefined, isOpen));
  #counts = { near: 0, cluster: 0, loader: 0, stale: 0 };

  /** @param {Cluster | Redis} client @param {Options} [options] */
  constructor(client, options = {}) {
    const { keyPrefix, db, redisOptions } = /** @type {any} */ (client.options);
    if (keyPrefix || db || redisOptions?.keyPrefix) throw new Error("the near cache needs a client without keyPrefix, of database 0");
    super();
    this.#client = client;
    this.#options = { ...DEFAULTS, ...options };
    this.#content = new Content(this.#options.codec);
    this.#l1 = new L1(this.#options);
    this.#recovery = new Recovery(this.#options.maxIntents, this.#tell);
    this.#follower = new Follower(client, this.#l1, this.#recovery, this.#tell);
  }

  /** @param {string} key */
  async get(key) {
    return (await this.read(key)).value;
  }

  /** @param {string} key @param {Loader<any>} load @param {Lifetime} [lifetime] */
  async getOrLoad(key, load, lifetime) {
    return (await this.read(key, load, lifetime)).value;
  }

  /** @param {string} key @param {Loader<any>} [load] @param {Lifetime & { staleForMs?: number }} [lifetime] @returns {Promise<any>} */
  async read(key, load, lifetime) {
    const now = performance.now();
    const unwritten = this.#recovery.waiting(key, now);
    const isNewest = unwritten && unwritten.text !== null && !unwritten.isOvertaken;
    if (unwritten && (isNewest || !load)) return this.#answer("stale", this.#content.decode(key, unwritten.text));
    const entry = unwritten ? undefined : this.#l1.find(key, now);
    if (entry && (entry.value !== undefined || !load)) return this.#answer("near", entry.value);
    const last = unwritten ? undefined : this.#l1.findLast(key, now, lifetime?.staleForMs);
    const breaker = last?.log.breaker ?? this.#breaker;
    if (last && ((load && now < last.retryAt) || !breaker.admits(now))) return this.#answer("stale", last.value);

    let isLoading = false;
    let isAway = unwritten !== undefined || (!last && load !== undefined && !breaker.admits(now));
    try {
      const isPatient = !last && !(load && breaker.isOpen);
      const fetched = isAway ? undefined : await this.#fetch(key, breaker, isPatient).catch((error) => {
        if (load && error instanceof UndecodableError) return; // what is loaded takes its place
        if (last || !load) throw error;
        isAway = true; // with nothing at hand the loader is asked all the same
      });
      if (fetched !== undefined || !load) return this.#answer("cluster", fetched);
      isLoading = true;
      return this.#answer("loader", await this.#loads.join(key, () => this.#load(key, load, isAway, lifetime)));
    } catch (error) {
      if (!last || error instanceof UndecodableError) throw error;
      if (isLoading) last.retryAt = performance.now() + RETRY_MS;
      return this.#answer("stale", last.value);
    }
  }

  /** @param {string} key @param {any} value @param {Lifetime} [lifetime] */
  async set(key, value, { ttlMs = this.#options.ttlMs } = {}) {
    const text = this.#content.encode(value);
    return this.#write(key, () => this.#client.set(key, text, "PX", ttlMs), { text, ttlMs });
  }

  /** @param {string} key */
  async delete(key) {
    return this.#write(key, () => this.#client.del(key, leaseOf(key)));
  }

  /** @param {string} key @param {any} value @param {() => Promise<unknown>} store @param {Lifetime} [lifetime] */
  async writeThrough(key, value, store, { ttlMs = this.#options.ttlMs } = {}) {
    const text = this.#content.encode(value);
    const asking = readAt(this.#client, calculateSlot(key), ["call", "version", key]);
    const known = await within("the cluster", asking, this.#options.softTimeoutMs).catch(() => undefined);
    try {
      await store();
    } catch (error) {
      await this.delete(key).catch(() => {}); // nobody knows what the source has done
      throw error;
    }
    let isKept = false;
    const keep = async () => {
      isKept = (await this.#client.call("set", key, text, "PX", ttlMs, "IFVERSION", known?.replies[0])) !== null;
    };
    const sent = known && (await this.#write(key, keep).catch(() => undefined));
    if (sent && (isKept || sent === "later")) return sent;
    return this.delete(key).catch((cause) => {
      throw new Error(`the source has the value of ${key}, the cluster perhaps an old one`, { cause });
    });
  }

  /** @param {string} name */
  writeBehind(name) {
    return new WriteBehind(name, this, {
      client: this.#client,
      options: this.#options,
      content: this.#content,
      closed: this.#closing.signal,
      ask: (reply) => this.#ask(reply),
      write: (key, send) => this.#writeOnce(key, send),
    });
  }

  /** @param {string} name @returns {Scope} */
  scope(name) {
    return new Scope(this, name);
  }

  stats() {
    const waiting = this.#recovery.size;
    return { ...this.#counts, ...this.#follower.counts, ...this.#recovery.counts, waiting, entries: this.#l1.size };
  }

  close() {
    this.#closing.abort();
    this.#follower.close();
  }

  /** @param {"near" | "cluster" | "loader" | "stale"} source @param {any} value */
  #answer(source, value) {
    this.#counts[source]++;
    return { value, source };
  }

  /**
   * Sends a write. If that fails the key is written later: with a text, or without one it is removed. Reads from now on give this
   * or something newer, also if it isn't known whether the write took place.
   * @param {string} key @param {() => Promise<unknown>} send @param {{ text: string | null, ttlMs: number }} later
   * @returns {Promise<"now" | "later">}
   */
  async #write(key, send, { text, ttlMs } = { text: null, ttlMs: Infinity }) {
    const now = performance.now();
    const log = this.#follower.logAt(calculateSlot(key));
    const intent = this.#recovery.intend(key, text, now + ttlMs, log, now);
    try {
      // Without a log the value could only be given up later, so it is tried.
      if (intent.sent.isLate || (log && !log.breaker.admits(now))) throw new Error("the cluster doesn't answer");
      const writing = send();
      // The client may still send what nobody waits for any more.
      intent.sent.count++;
      const settled = () => void intent.sent.count--;
      writing.then(settled, settled);
      await this.#ask(writing, log?.breaker);
      this.#recovery.end(key, intent);
      return "now";
    } catch (error) {
      const hasEnded = this.#closing.signal.aborted || this.#client.status === "end"; // there is no later
      const isFinal = isRefused(error) || hasEnded;
      if (isFinal) this.#recovery.refuse(key, intent);
      const isLater = !isFinal && this.#recovery.wait(key, intent);
      this.#replay();
      if (isLater) return "later";
      throw error;
    } finally {
      this.#loads.leave(key);
      this.#forget(key);
    }
  }

  /**
   * Sends a write that isn't tried again from here. Not behind one of the same key that may still arrive: that would be the last word.
   * @param {string} key @param {() => Promise<unknown>} send
   */
  async #writeOnce(key, send) {
    if (this.#late.has(key)) throw new Error(`an earlier write of ${key} has not been answered yet`);
    const breaker = this.#follower.logAt(calculateSlot(key))?.breaker ?? this.#breaker;
    if (!breaker.admits(performance.now())) throw new Error("the cluster doesn't answer: nothing was written");
    const writing = send();
    try {
      return await this.#ask(writing, breaker);
    } catch (error) {
      const late = Promise.allSettled([writing, this.#late.get(key)]);
      this.#late.set(key, late);
      late.then(() => this.#late.get(key) === late && this.#late.delete(key));
      throw error;
    } finally {
      this.#loads.leave(key);
      this.#forget(key);
    }
  }

  /** Writes what is left, until nothing is. */
  async #replay() {
    if (this.#isReplaying) return;
    this.#isReplaying = true;
    while (this.#recovery.size && !this.#closing.signal.aborted) {
      await sleep(LOOKS_MS);
      const due = this.#recovery.due(performance.now(), AT_ONCE);
      const settling = due.map(([key, intent]) => this.#settle(key, intent).catch((error) => {
        if (isRefused(error)) this.#recovery.end(key, intent, "dropped"); // others are tried again
      }));
      await Promise.all(settling);
    }
    this.#isReplaying = false;
  }

  /** @param {string} key @param {import("./recovery.js").Intent} intent */
  async #settle(key, intent) {
    const now = performance.now();
    const slot = calculateSlot(key);
    const breaker = intent.log?.breaker ?? this.#breaker;
    if (!breaker.admits(now)) return;
    const { lineage, id, replies } = await this.#ask(readAt(this.#client, slot, ["call", "version", key]), breaker);
    const [version] = replies;
    const verdict = this.#recovery.judge(intent, this.#follower.logOf(lineage, slot), indexOf(id), now);
    // Meanwhile something newer may have been written.
    if (verdict === "wait" || !this.#recovery.holds(key, intent)) return;
    const how = await this.#carryOut(key, intent, { verdict, version, breaker });
    if (!how) return; // changed after all: the log will say so
    this.#recovery.end(key, intent, how);
    this.#forget(key);
  }

  /**
   * Does what was decided, and says what has become of the intent; undefined: nothing, since the key has another version by now. Each
   * command asks for that itself: it may arrive when nobody waits for it any more.
   * @param {string} key @param {import("./recovery.js").Intent} intent
   * @param {{ verdict: "delete" | "write" | "yield", version: string, breaker: Breaker }} decided
   * @returns {Promise<"recovered" | "overtaken" | "dropped" | undefined>}
   */
  async #carryOut(key, { text, until }, { verdict, version, breaker }) {
    /** @param {(string | number)[][]} what */
    const ask = (...what) => this.#ask(transact(this.#client, ["exists", key], ...what), breaker);
    /** @type {"recovered" | "overtaken" | "dropped"} */
    let how = text === null ? "recovered" : "overtaken";
    if (verdict === "write") {
      const left = Math.max(Math.ceil(until - performance.now()), 1);
      const written = await ask(["set", key, text ?? "", "PX", left, "IFVERSION", version]).catch((error) => {
        if (!isRefused(error)) throw error;
      });
      if (written) return written[1] === null ? undefined : "recovered";
      how = "dropped"; // what is there is older, and would stay
    }
    if (verdict === "yield") {
      const [, there, present] = await ask(["get", key], ["call", "version", key]);
      if (there === text && present === version) return "overtaken";
    }
    const [, , isThere] = await ask(["call", "delex", key, "IFVERSION", version], ["exists", key]);
    return isThere ? undefined : how;
  }

  /** Something newer than what is known here is in the cluster. @param {string} key */
  #forget(key) {
    this.#l1.forget(key);
    this.#fetches.leave(key);
  }

  /**
   * From the cluster, and into the L1. Who has something else to go on with isn't patient, and doesn't wait at all while the
   * breaker is open.
   * @param {string} key @param {Breaker} breaker @param {boolean} isPatient
   */
  async #fetch(key, breaker, isPatient) {
    const { hardTimeoutMs, softTimeoutMs } = this.#options;
    const flight = this.#fetches.join(key, (isCurrent) => this.#fetchAndKeep(key, breaker, isCurrent));
    if (isPatient) return flight;
    const { isOpen } = breaker;
    return within("the cluster", flight, isOpen ? 0 : Math.min(softTimeoutMs, hardTimeoutMs)).catch((error) => {
      if (!isOpen && !(error instanceof UndecodableError)) breaker.failed(performance.now());
      throw error;
    });
  }

  /** @param {string} key @param {Breaker} breaker @param {() => boolean} isCurrent @returns {Promise<any>} */
  async #fetchAndKeep(key, breaker, isCurrent) {
    const askedAt = performance.now();
    const slot = calculateSlot(key);
    const reading = readAt(this.#client, slot, ["pttl", key], ["get", key]);
    const { lineage, id, replies } = await this.#ask(reading, breaker);
    const [ttl, text] = replies;
    const value = this.#content.decode(key, text);
    const log = this.#follower.logOf(lineage, slot);
    log?.breaker.answered();
    if (log && isCurrent()) {
      const read = { value, bytes: text?.length ?? 0, log, index: indexOf(id), askedAt, ttl: ttl < 0 ? Infinity : ttl };
      this.#l1.keep(key, read, performance.now());
    }
    return value;
  }

  /** @param {string} key @param {Loader<any>} load @param {boolean} isAway @param {Lifetime} [lifetime] */
  async #load(key, load, isAway, { ttlMs = this.#options.ttlMs } = {}) {
    const { absentTtlMs, leaseMs } = this.#options;
    const token = randomUUID();
    const lease = isAway ? undefined : await this.#lease(key, token).catch(() => undefined);
    if (lease?.loaded !== undefined) return lease.loaded;
    try {
      const value = (await within("the loader", Promise.resolve(load(key)), leaseMs)) ?? null;
      if (value === null) ttlMs = absentTtlMs;
      if (lease) await this.#finish(key, token, { text: this.#content.encode(value), ttlMs, version: lease.version });
      this.#tell("loaded", key, undefined);
      return value;
    } catch (error) {
      if (lease) await this.#finish(key, token);
      this.#tell("loaded", key, error);
      throw error;
    }
  }

  /**
   * Waits until nobody else loads the key: then the lease is ours, and this is the key's version; or here is what was loaded.
   * @param {string} key @param {string} token @returns {Promise<{ loaded?: any, version: string }>}
   */
  async #lease(key, token) {
    const { leaseMs } = this.#options;
    for (;;) {
      const released = this.#follower.changeOf(leaseOf(key), leaseMs); // listens before it asks, so it can't miss the end
      const take = ["set", leaseOf(key), token, "PX", leaseMs, "NX"];
      const taking = transact(this.#client, take, ["get", key], ["call", "version", key]);
      const [held, text, version] = await this.#ask(taking);
      const loaded = this.#content.decodeKnown(key, text);
      if (loaded !== undefined) {
        if (held) await this.#finish(key, token);
        this.#forget(key);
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
    // The client finds the node by a command that it knows.
    const first = loaded ? ["set", key, loaded.text, "PX", loaded.ttlMs, "IFVERSION", loaded.version] : ["exists", key];
    await this.#ask(transact(this.#client, first, ["call", "delex", leaseOf(key), "IFEQ", token])).catch(() => {});
    if (loaded) this.#forget(key);
  }

  /** Waits for a reply, and tells the breaker whether there was one. @template T @param {Promise<T>} reply */
  async #ask(reply, breaker = this.#breaker) {
    try {
      const answer = await within("the cluster", reply, this.#options.hardTimeoutMs);
      breaker.answered();
      return answer;
    } catch (error) {
      if (isRefused(error)) breaker.answered();
      else {
        breaker.failed(performance.now());
        // A node that hangs keeps its connection, and the client goes on asking it until it looks who leads its shards now.
        if ("nodes" in this.#client && this.#client.status === "ready") this.#client.refreshSlotsCache();
      }
      throw error;
    }
  }
}
