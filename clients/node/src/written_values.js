// Values that this process has stored and not read since. They are never served as fresh, only as their keys' last values (l1.js).
//
// The reply to a write names no position. So the first change that is heard of the key counts as the write's echo. If a second one may
// be the echo instead, the key is read once in the background, which gives the value a position.
import { setTimeout as sleep } from "node:timers/promises";
import { LRUCache } from "lru-cache";
import { nameOf, slotOf } from "./keys.js";
import { ENTRY_BYTES, hasExpired, hasRoom, takeAsExpiry } from "./l1.js";
import { readAt } from "./position.js";

/** @import { Log } from "./l1.js" */

/** They take up to this share of `maxBytes`, beside the entries. */
const SHARE = 0.25;
/** Values in doubt are read so often, so many at once, and for so long after their write. */
const LOOKS_MS = 50;
const AT_ONCE = 64;
const MAX_DOUBT_MS = 10_000;

/**
 * The write was acknowledged at `storedAt`. Changes up to `index` are older than it.
 * @typedef {{ text: string, log: Log, index: number, storedAt: number, until: number, retryAt: number, awaitsEcho: boolean,
 *   isRemoved: boolean, isMissed?: boolean }} Written
 */

/** How far a key's log had been read `at` the start of a write. @typedef {{ log: Log | undefined, index: number, at: number }} Start */

export class WrittenValues {
  /** @type {LRUCache<string, Written>} */
  #values;
  /** Keys to be read, and since when. @type {Map<string, { since: number }>} */
  #doubted = new Map();
  #limits;
  #parts;
  #isReading = false;

  /**
   * @param {Record<"maxEntries" | "maxBytes" | "maxStalenessMs", number>} limits
   * @param {{ remote: import("./remote.js").Remote, follower: import("./follower.js").Follower, closed: AbortSignal }} parts
   */
  constructor(limits, parts) {
    this.#limits = limits;
    this.#parts = parts;
    const sizeCalculation = (/** @type {Written} */ { text }, /** @type {string} */ key) => ENTRY_BYTES + 2 * key.length + text.length;
    this.#values = new LRUCache({ max: limits.maxEntries, maxSize: Math.ceil(limits.maxBytes * SHARE) || 1, sizeCalculation });
  }

  /** The cluster has acknowledged a write. @param {string} key @param {string} text @param {number} ttlMs @param {Start} start */
  stored(key, text, ttlMs, { log, index, at }) {
    if (!log || log.newestChange(key, slotOf(key)) > index) return this.doubt(key);
    this.#keep(key, { text, log, index, storedAt: performance.now(), until: at + ttlMs, awaitsEcho: true });
  }

  /** A value has expired that the cluster never got. @param {string} key @param {string} text @param {number} until @param {Log} log */
  lapsed(key, text, until, log) {
    this.#keep(key, { text, log, index: log.index, until, isRemoved: true });
  }

  /** The cluster has a value that this process has used, at an unknown position. @param {string} key */
  doubt(key) {
    this.drop(key);
    if (this.#parts.follower.wants(key) && this.#doubted.size < this.#limits.maxEntries) this.#doubted.set(key, { since: performance.now() });
    this.#readAll();
  }

  /** @param {string} key @param {number} now @param {number} staleForMs */
  find(key, now, staleForMs) {
    const written = staleForMs > 0 ? this.#values.get(key) : undefined;
    if (written?.isMissed && !hasExpired(written, now, this.#limits.maxStalenessMs)) return undefined;
    return written && now < Math.min(written.until, written.log.verifiedAt + this.#limits.maxStalenessMs) + staleForMs ? written : undefined;
  }

  /** Whether any value ends after this time. @param {number} time */
  outlasts(time) {
    return this.#values.find(({ until }) => until > time) !== undefined;
  }

  /** @param {Log} log @param {string} key @param {number} index @param {number} now @param {string} [reason] */
  change(log, key, index, now, reason) {
    const written = this.#values.peek(key);
    if (!written || (written.log === log && index <= written.index)) return;
    if (written.log !== log) this.drop(key);
    // An expiry before the echo is that of the value before.
    else if (written.awaitsEcho) written.awaitsEcho = reason === "expired";
    else if (takeAsExpiry(written, reason, now, this.#limits.maxStalenessMs)) return;
    else if (log.verifiedAt < written.storedAt) this.doubt(key);
    else this.drop(key);
  }

  /** A read has not found the key. @param {string} key @param {number} now */
  missed(key, now) {
    const written = this.#values.peek(key);
    if (written && now >= written.until) written.isMissed = true;
    else this.drop(key);
  }

  /** @param {string} key */
  drop(key) {
    this.#values.delete(key);
    this.#doubted.delete(key);
  }

  clear() {
    this.#values.clear();
    this.#doubted.clear();
  }

  /** @param {(key: string, log: Log) => boolean} isNamed */
  dropAll(isNamed) {
    for (const [key, { log }] of [...this.#values.entries()]) if (isNamed(key, log)) this.drop(key);
  }

  /** @param {string} key @param {Pick<Written, "text" | "log" | "index" | "until"> & Partial<Written>} written */
  #keep(key, written) {
    this.#doubted.delete(key);
    if (hasRoom(this.#limits)) this.#values.set(key, { storedAt: -Infinity, retryAt: 0, awaitsEcho: false, isRemoved: false, ...written });
  }

  async #readAll() {
    const { follower, closed } = this.#parts;
    if (this.#isReading) return;
    this.#isReading = true;
    while (this.#doubted.size) {
      await sleep(LOOKS_MS, undefined, { ref: false });
      if (closed.aborted) return;
      const reads = [];
      for (const [key, { since }] of this.#doubted) {
        if (performance.now() - since > MAX_DOUBT_MS) this.#doubted.delete(key);
        else if (follower.logAt(key)?.breaker.isOpen === false) reads.push(this.#read(key).catch(() => this.#doubted.delete(key)));
        if (reads.length === AT_ONCE) break;
      }
      await Promise.all(reads);
    }
    this.#isReading = false;
  }

  /** @param {string} key */
  async #read(key) {
    const { remote, follower } = this.#parts;
    const doubt = this.#doubted.get(key);
    const askedAt = performance.now();
    const commands = [["pttl", nameOf(key)], ["get", nameOf(key)]];
    const { history, index, replies } = await remote.send(key, (client) => readAt(client, slotOf(key), ...commands), { isRead: true });
    if (this.#doubted.get(key) !== doubt) return;
    const [ttl, text] = replies;
    const log = follower.logOf(history, key);
    if (text === null || !log || index < log.newestChange(key, slotOf(key))) return this.drop(key);
    this.#keep(key, { text, log, index, until: Number(ttl) < 0 ? Infinity : askedAt + Number(ttl) });
  }
}
