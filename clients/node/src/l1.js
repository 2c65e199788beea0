// What may be served and what may be kept: the rules of crates/near-cache (its l1.rs), without I/O and without a clock.
//
// A value is kept with the position in its shard's invalidation log at which it was read. Changes have positions too, so it
// doesn't matter which of a value and a change arrives first, or how often:
//
// 1. Serve an entry until its time to live is over, its key changes, or its log hasn't been verified for `maxStalenessMs`.
//    In the last case it is kept, and served again as soon as the log has been read on. A pause of the log counts as that case.
// 2. Keep only what is as new as the newest change known of its key, and was asked for since the log has been followed. A
//    value that was read before a change and arrives behind it is not taken.
// 3. A change ends the entry of its key if that is older. Only what was read is kept, never what was written, so one's own
//    writes are changes like all others.
//
// A value that has expired, or whose log is not verified, stays as the key's *last value*, for those to whom an old one is better than
// none. One that was deleted or overwritten does not.
// Times are milliseconds since any fixed moment.
import { LRUCache } from "lru-cache";
import { Breaker } from "./breaker.js";
import { MAX_HITS } from "./hit_schedule.js";
import { slotOf, slotsIn } from "./keys.js";
import { RecentChanges } from "./recent_changes.js";

/** @param {{ maxEntries: number, maxBytes: number }} limits */
export const hasRoom = ({ maxEntries, maxBytes }) => maxEntries !== 0 && maxBytes !== 0;

/** What surrounds a key and its value in memory, roughly. */
export const ENTRY_BYTES = 200;
/** A log that is followed without a break is verified within this time, or this share of `maxStalenessMs` if that is longer. */
const UNBROKEN_MS = 400;
const UNBROKEN_SHARE = 0.2;

/** @typedef {{ log: Log, until: number, isRemoved: boolean, retryAt: number }} Value */

/**
 * Whether a value that is gone has lived to its end. Until its log says why it is gone, that holds only if the log was followed up to that
 * end, because it may hide a delete.
 * @param {Value} value @param {number} now @param {number} maxStalenessMs
 */
export function hasExpired({ log, until, isRemoved }, now, maxStalenessMs) {
  const isBroken = log.isPaused || log.brokenAt > log.verifiedAt;
  const slack = isBroken ? 0 : Math.max(UNBROKEN_MS, UNBROKEN_SHARE * maxStalenessMs, log.lateMs);
  return isRemoved || (now >= until && log.verifiedAt >= until - slack);
}

/**
 * Whether a change is the cluster's removal of the expired value. Where the server gives no reason, that is the first change after its time.
 * @param {Value} value @param {string | undefined} reason @param {number} now @param {number} maxStalenessMs
 */
export function takeAsExpiry(value, reason, now, maxStalenessMs) {
  const isGuess = reason === undefined || reason === "unknown";
  if (isGuess ? value.isRemoved || !hasExpired(value, now, maxStalenessMs) : reason !== "expired") return false;
  value.isRemoved = true;
  value.until = Math.min(value.until, now);
  value.retryAt = 0; // a write may have removed it, which the next fetch shows
  return true;
}

/** What is known of a shard's invalidation log. A `history` is a shard and its lineage; another one is another log. */
export class Log {
  changes = new RecentChanges();
  /** When its connection was last seen to be lost. */
  brokenAt = -Infinity;
  /** Somebody waits until it is verified as of this time. */
  neededAt = -Infinity;
  onNeeded = () => {};
  /** How old a replica's proof may get before the leader is asked; 0 if it has had none. */
  lateMs = 0;
  /** The cache has stopped reading it, and has not caught up since. */
  isPaused = false;
  #start;

  /**
   * @param {string} history @param {number} start Earlier changes are not known. @param {number} now
   * @param {Breaker} breaker Whether the shard answers.
   */
  constructor(history, start, now, breaker = new Breaker()) {
    this.history = history;
    this.breaker = breaker;
    this.#start = start;
    /** So far it has been read. */
    this.index = start;
    /** So far a leader has said that it goes. */
    this.confirmed = start;
    /** It has been followed since. */
    this.begunAt = now;
    /** Everything that had been acknowledged by then has been read. */
    this.verifiedAt = now;
  }

  /** Has it verified soon, and not only when its next proof is due. @param {number} now */
  need(now) {
    this.neededAt = now;
    this.onNeeded();
  }

  /** Any key may have changed. @param {number} index */
  noteChangeOfAll(index) {
    this.#start = Math.max(index, this.#start);
  }

  /** @param {number} index */
  confirm(index) {
    this.confirmed = Math.max(index, this.confirmed);
  }

  /** @param {string} key @param {number} slot */
  newestChange(key, slot) {
    return Math.max(this.changes.newest(key, slot), this.#start);
  }
}

/**
 * `value` is undefined where the key doesn't exist; `index` is where it was read; `until` is when it expires, and -Infinity once it has
 * changed. `isRemoved`: the log has told of its expiry. `isMissed`: a fetch has not found it.
 * `hits` is 0 unless the key is in the schedule of hit reports, which counts it down.
 * @typedef {{ value: any, log: Log, slot: number, index: number, askedAt: number, until: number, bytes: number, retryAt: number,
 *   hits: number, isRemoved: boolean, isMissed: boolean, last?: Entry }} Entry
 */

/** @param {Entry | undefined} entry */
const lastOf = (entry) => (entry?.value === undefined ? entry?.last : entry);

/** @param {Entry} entry @param {Log} log @param {number} index */
const isOlder = (entry, log, index) => entry.log !== log || entry.index < index;

/** @param {Entry} entry @param {Log} log @param {number} index */
function outdate(entry, log, index) {
  if (isOlder(entry, log, index)) entry.until = -Infinity;
  if (entry.last) outdate(entry.last, log, index);
}

/** The entries of all shards, bounded in number and bytes: what was not used lately goes. */
export class L1 {
  #maxStalenessMs;
  #staleForMs;
  #hasRoom;
  /** @type {LRUCache<string, Entry>} */
  #entries;
  /** The same by slot, so that dropping a slot costs only its own entries. @type {Set<Entry>[]} */
  #slots = [];
  /** Changes heard of so far, of any key; a whole slot counts as one. */
  changes = 0;
  /** Is told of an entry's first hit, and of the next again if it returns false. @type {(key: string, value: unknown, log: Log) => boolean} */
  onFirstHit = () => true;

  /** @param {{ maxEntries: number, maxBytes: number, maxStalenessMs: number, staleForMs: number }} limits */
  constructor({ maxEntries, maxBytes, maxStalenessMs, staleForMs }) {
    this.#maxStalenessMs = maxStalenessMs;
    this.#staleForMs = staleForMs;
    this.#hasRoom = hasRoom({ maxEntries, maxBytes });
    this.#entries = new LRUCache({
      max: maxEntries,
      maxSize: maxBytes || 1,
      sizeCalculation: (entry) => entry.bytes,
      dispose: (entry) => this.#slots[entry.slot]?.delete(entry),
    });
  }

  get size() {
    return this.#entries.size;
  }

  /** The key's entry, if it may be served. @param {string} key @param {number} now */
  find(key, now) {
    const entry = this.#entries.get(key);
    if (!entry || !(now < this.#servedUntil(entry)) || entry.log.isPaused) return undefined;
    if (entry.hits < MAX_HITS && (entry.hits > 0 || entry.value === undefined || this.onFirstHit(key, entry.value, entry.log))) entry.hits++;
    return entry;
  }

  /** Whether the key has an entry that may be served once its log has caught up after a pause. @param {string} key @param {number} now */
  isPaused(key, now) {
    const entry = this.#entries.peek(key);
    return entry !== undefined && entry.log.isPaused && now < entry.until;
  }

  /** Whether any value ends after this time. @param {number} time */
  outlasts(time) {
    for (const entry of this.#entries.values()) if ((lastOf(entry)?.until ?? -Infinity) > time) return true;
    return false;
  }

  /** The key's entry, if the cluster is thought to have its value. This is no use of it. @param {string} key @param {number} now */
  peek(key, now) {
    const entry = this.#entries.peek(key);
    return entry?.value !== undefined && now < entry.until ? entry : undefined;
  }

  /** The last value known, if it may still stand in for a new one. @param {string} key @param {number} now */
  findLast(key, now, staleForMs = this.#staleForMs) {
    const last = lastOf(this.#entries.get(key));
    if (!last || (last.isMissed && !hasExpired(last, now, this.#maxStalenessMs))) return undefined;
    return now < this.#servedUntil(last) + staleForMs ? last : undefined;
  }

  /**
   * Keeps what was asked for at a time, read at `index` of its log, and has `ttl` ms to live; false if rule 2 forbids it.
   * @param {string} key
   * @param {{ value: any, bytes: number, log: Log, index: number, askedAt: number, ttl: number }} read
   * @param {number} now
   */
  keep(key, { value, bytes, log, index, askedAt, ttl }, now) {
    const slot = slotOf(key);
    if (!this.#hasRoom || askedAt < log.begunAt || index < log.newestChange(key, slot)) return false;
    const last = value === undefined ? this.#expired(key, now) : undefined;
    const size = ENTRY_BYTES + 2 * key.length + bytes + (last?.bytes ?? 0);
    const entry = { value, log, slot, index, askedAt, until: askedAt + ttl, bytes: size, retryAt: 0, hits: 0, isRemoved: false, isMissed: false, last };
    if (this.#entries.set(key, entry).has(key)) (this.#slots[slot] ??= new Set()).add(entry);
    return true;
  }

  /** Rule 3. @param {Log} log @param {string} key @param {number} index @param {number} now @param {string} [reason] */
  change(log, key, index, now, reason) {
    this.changes++;
    log.changes.noteKey(key, index);
    const entry = this.#entries.peek(key);
    for (const held of [entry, entry?.last]) {
      if (held && isOlder(held, log, index) && !takeAsExpiry(held, reason, now, this.#maxStalenessMs)) held.until = -Infinity;
    }
  }

  /** A read has not found the key. @param {string} key @param {number} now */
  missed(key, now) {
    if (!this.#expired(key, now)) this.forget(key);
  }

  /**
   * The same for every key of some slots.
   * @param {Log} log @param {[first: number, last: number][]} ranges @param {number} index
   */
  changeSlots(log, ranges, index) {
    for (const slot of slotsIn(ranges)) {
      this.changes++;
      log.changes.noteSlot(slot, index);
      for (const entry of this.#slots[slot] ?? []) outdate(entry, log, index);
    }
  }

  /** The same for every key that was read with a log. @param {Log} log @param {number} index */
  changeAll(log, index) {
    log.noteChangeOfAll(index);
    for (const entry of this.#entries.values()) if (entry.log === log) outdate(entry, log, index);
  }

  /** The key's value and its last one are of no use any more: it was written from here. @param {string} key */
  forget(key) {
    this.#entries.delete(key);
  }

  clear() {
    this.#entries.clear();
  }

  /**
   * The last value of a key that is gone, if it may have expired; however old, since a later call may allow any age. Its log will tell.
   * @param {string} key @param {number} now
   */
  #expired(key, now) {
    const last = lastOf(this.#entries.peek(key));
    if (!last || last.until === -Infinity || now < last.until) return undefined;
    last.isMissed = true;
    return last;
  }

  /** @param {Entry} entry */
  #servedUntil(entry) {
    return Math.min(entry.until, entry.log.verifiedAt + this.#maxStalenessMs);
  }
}
