// The read path. A read goes through three steps and ends at the first that knows: the L1 (l1.js), the cluster, the loader (loads.js).
// At most one read of a key is under way in each step; others wait for it.
//
// What can't be written is remembered (recovery.js) and written when the cluster is back. Until then this process reads it.
import { UndecodableError } from "./content.js";
import { reportRefusal } from "./errors.js";
import { nameOf, slotOf } from "./keys.js";
import { MAX_LOADS } from "./loads.js";
import { readAt } from "./position.js";
import { LIFETIME as OF_TOKENS } from "./scope.js";
import { within } from "./within.js";

/** @import { Key, Loader, Policy } from "../index.js" */
/** @import { Breaker } from "./breaker.js" */
/** @import { Content } from "./content.js" */
/** @import { Place } from "./flights.js" */
/** @import { Entry } from "./l1.js" */
/** @import { Job } from "./loads.js" */

/** While there is a last value, a loader that has failed is left alone for so long. */
const RETRY_MS = 1_000;

/** @typedef {{ value: any, source: "near" | "cluster" | "loader" | "stale" }} Read */
/** What may be served as stale: decoded, or as text. @typedef {{ value?: unknown, text?: string, retryAt: number }} Last */

/**
 * @typedef {import("./changes.js").Holders & { options: import("./options.js").Settings, remote: import("./remote.js").Remote,
 *   follower: import("./follower.js").Follower, order: import("./order.js").Order, writer: import("./writer.js").Writer,
 *   contentOf(key: string): Content, report: import("./errors.js").Report }} Parts
 */

export class Reads {
  #options;
  #remote;
  #follower;
  #order;
  #l1;
  #values;
  #recovery;
  #writer;
  #fetches;
  #loads;
  #deferred;
  #contentOf;
  #report;
  /** The longest that the cache or any call has allowed. */
  #staleForMs;
  /** Reads by source. */
  counts = { near: 0, cluster: 0, loader: 0, stale: 0 };

  /** @param {Parts} parts */
  constructor(parts) {
    this.#options = parts.options;
    this.#remote = parts.remote;
    this.#follower = parts.follower;
    this.#order = parts.order;
    this.#l1 = parts.l1;
    this.#values = parts.values;
    this.#recovery = parts.recovery;
    this.#writer = parts.writer;
    this.#fetches = parts.fetches;
    this.#loads = parts.loads;
    this.#deferred = parts.deferred;
    this.#contentOf = parts.contentOf;
    this.#report = parts.report;
    this.#staleForMs = parts.options.staleForMs;
  }

  /** Whether a value is held that could be served as stale. That is allowed only for so long after its log was last read. @param {number} now */
  keepsLastValues(now) {
    const since = now - this.#staleForMs;
    return this.#staleForMs > 0 && (this.#l1.outlasts(since) || this.#values.outlasts(since));
  }

  /**
   * Gives a promise only for a miss.
   * @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] @returns {Read | Promise<Read>}
   */
  lookUp(key, given, load, policy) {
    if (this.#order.isQueued(key)) return this.#lookUpInOrder(key, given, load, policy);
    // A scope's token may be stale for a year, and a cache with scopes would never pause.
    if (policy?.staleForMs && policy !== OF_TOKENS) this.#staleForMs = Math.max(this.#staleForMs, policy.staleForMs);
    const now = performance.now();
    const unwritten = this.#recovery.waiting(key, now - (policy?.staleForMs ?? this.#options.staleForMs));
    const isNewest = unwritten && unwritten.text !== null && !unwritten.isOvertaken;
    if (unwritten && (isNewest || !load)) return this.#answer("stale", this.#contentOf(key).decode(key, unwritten.text));
    if (unwritten) return this.#miss(key, given, load, policy, true);
    const entry = this.#l1.find(key, now);
    if (!entry || (entry.value === undefined && load)) {
      const catchingUp = this.#follower.use(key);
      if (catchingUp && this.#l1.isPaused(key, now) && !this.#order.isStarting(key)) return this.#lookUpInOrder(key, given, load, policy, catchingUp);
      if (this.#order.isBlocked(key, true)) return this.#lookUpInOrder(key, given, load, policy);
      const write = this.#writer.pending.get(key);
      return write ? this.#readBehind(write, key, given, load, policy) : this.#miss(key, given, load, policy, false);
    }
    const refreshAt = policy?.refreshAt ?? this.#options.refreshAt;
    if (load && refreshAt < 1) this.#refreshIfDue(entry, refreshAt, now, { key, given, load, policy });
    this.counts.near++; // by name: the computed one in `#answer` is slow
    return { value: entry.value, source: "near" };
  }

  /** @param {string} key @param {Key} given @param {Loader<any, any>} [load] @param {Policy} [policy] @param {Promise<unknown>} [ready] */
  #lookUpInOrder(key, given, load, policy, ready) {
    return this.#order.enqueue(key, () => this.lookUp(key, given, load, policy), { isByKey: true, ready });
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
    const fallBack = (/** @type {Last} */ last) => {
      // Such a token may have been cleared long before the cluster became slow, so names get an invented one.
      const isVoid = load && policy === OF_TOKENS && !isUnwritten && this.#isUnheardSincePause(key);
      return isVoid ? this.#miss(key, given, load, policy, true) : this.#answerStale(key, last);
    };
    if (last && (isUnwritten || (load && now < last.retryAt) || !breaker.admits(now))) return fallBack(last);

    let isAway = isUnwritten || (!last && load !== undefined && !breaker.admits(now));
    try {
      const isPatient = !last && !(load && breaker.isOpen);
      const fetched = isAway ? undefined : await this.#fetch(key, content, breaker, isPatient);
      if (fetched !== undefined || !load) return this.#answer("cluster", fetched);
    } catch (error) {
      // What is loaded takes the place of a value that cannot be decoded.
      isAway = !(error instanceof UndecodableError);
      if (last || load) reportRefusal(this.#report, error, "a value was not read from the cluster");
      if (last && isAway) return findLast() === last ? fallBack(last) : this.lookUp(key, given, load, policy);
      if (!load) throw error;
    }
    return this.#load({ key, given, load, content, policy, isAway }, findLast);
  }

  /** Whether a pause has kept a key's changes from this process for longer than `maxStalenessMs`. @param {string} key */
  #isUnheardSincePause(key) {
    const log = this.#follower.logAt(key);
    return log !== undefined && log.isPaused && performance.now() >= log.verifiedAt + this.#options.maxStalenessMs;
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
    const answer = (/** @type {string | undefined} */ sent) => {
      const isKnown = ((sent === "later" && !place.isFollowed()) || (sent === "now" && isNewest)) && (text !== null || !load);
      if (!isKnown) return this.#miss(key, given, load, policy, sent === "later" && load !== undefined);
      return this.#answer(sent === "now" ? "cluster" : "stale", this.#contentOf(key).decode(key, text));
    };
    if (!isChanged) return ended.then(answer);
    // It will ask the cluster, so later writes of the key must not leave before it.
    /** @type {string | undefined} */
    let sent;
    return this.#order.enqueue(key, () => answer(sent), { isByKey: true, ready: ended.then((how) => (sent = how)) });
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

  /** @param {"near" | "cluster" | "loader" | "stale"} source @param {any} value */
  #answer(source, value) {
    this.counts[source]++;
    return { value, source };
  }
}
