// Reads the logs that a cache follows, in one loop for each node at which it follows any.
//
// One `XREAD ... CONFIRM` waits for the changes of all those logs, and ends with a *proof* for each that nothing is missing. Any replica
// gives proofs, so each process prefers a node of its own choice (link.js).
//
// A log that has had no proof lately is read by a transaction at its leader, which is a proof too, and stays with that node for a while.
// That covers a node that is dead, behind or cut off, a log that has moved or ended, and servers that know no CONFIRM. Nobody needs to be
// told of a failure: without proofs `verifiedAt` gets old by itself.
import { setTimeout as sleep } from "node:timers/promises";
import { nameOf } from "./keys.js";
import { Pace } from "./pace.js";
import { describe, idAfter, indexOf, logName, readAt } from "./position.js";
import { withoutResending } from "./request.js";
import { within } from "./within.js";

/** @import { Cursor, LogEntry } from "./cursor.js" */

/** A log is *late* after half of `maxStalenessMs` without a proof, within these bounds. */
const MIN_LATE_MS = 50;
const MAX_LATE_MS = 1_000;
/** Of that time: how long a request waits for changes, and how much longer its reply may take. Proofs are most of what a calm cache costs. */
const WAIT_SHARE = 0.75;
const REPLY_SHARE = 0.5;
/** Between two transactions of a log, and after a failure. */
const RETRY_MS = 100;
/** So often a node that is not connected is looked at. */
const POLL_MS = 50;
const AT_LEADER_MS = 10_000;
/** Changes of one log in the reply to an XREAD, and to a transaction, which is the server's limit too. */
const MAX_NEWS = 1_000;
const MAX_CHANGES = 10_000;
/** A full cluster has about so many changes for each eviction: the write, and the eviction itself. */
const CHANGES_PER_EVICTION = 2;

/** @param {any} error */
const isUnknownOption = (error) => error?.name === "ReplyError" && error.message.startsWith("ERR syntax error");

/** The slot of a log that the node has no replica of. @param {any} error */
const redirectOf = (error) => (error?.name === "ReplyError" ? Number(/^MOVED (\d+)/.exec(error.message)?.[1]) : undefined);

/** @param {number} value @param {number} least @param {number} most */
const clamp = (value, least, most) => Math.min(Math.max(value, least), most);

/**
 * What the follower does for the reader. `betweenReads` is called before each XREAD, with the changes that eviction has caused since, or
 * may have; it says how long that XREAD may wait.
 * @typedef {object} Owner
 * @property {(cursor: Cursor, changes: LogEntry[]) => void} apply
 * @property {(cursor: Cursor) => void} end
 * @property {(cursor: Cursor, found: string) => Promise<void>} lookElsewhere
 * @property {(error: unknown) => Promise<void>} pauseAfter
 * @property {(turnover: number) => number} betweenReads
 */

/**
 * @typedef {{ link: import("./link.js").Link, hearing: import("./hearing.js").Hearing, database: import("./database.js").Database,
 *   cursors: Map<string, Cursor>, owner: Owner }} Parts
 */

export class LogReader {
  #parts;
  #lateMs;
  #isRunning = true;
  /** Addresses of the nodes that have a loop. @type {Set<string>} */
  #watched = new Set();
  /** Sockets to servers that know none of DB, REASONS and CONFIRM. @type {WeakSet<object>} */
  #earlier = new WeakSet();
  /** By address, the connections on which an XREAD CONFIRM waits. @type {Map<string, import("ioredis").Redis>} */
  #blocked = new Map();
  /** The reply to a request of an earlier generation is ignored. */
  #generation = 0;
  #turnover = 0;

  /** @param {Parts} parts @param {number} maxStalenessMs */
  constructor(parts, maxStalenessMs) {
    this.#parts = parts;
    this.#lateMs = clamp(Math.floor(maxStalenessMs / 2), MIN_LATE_MS, MAX_LATE_MS);
  }

  get isRunning() {
    return this.#isRunning;
  }

  /** Whether every log has been verified lately. @param {number} now */
  isHealthy(now) {
    return [...this.#parts.cursors.values()].every(({ log }) => log.verifiedAt >= Math.max(log.brokenAt, now - MAX_LATE_MS));
  }

  start() {
    this.#isRunning = true;
    this.attend();
  }

  stop() {
    this.#isRunning = false;
    this.#generation++;
  }

  /** The requests under way ask for too few keys, or are from before a pause. */
  askAgain() {
    this.#generation++;
    for (const address of this.#blocked.keys()) this.interrupt(address);
  }

  /** Ends the wait of a node's XREAD: any further request does that. @param {string | undefined} address */
  interrupt(address = "") {
    const node = this.#blocked.get(address);
    this.#blocked.delete(address);
    if (node?.status === "ready") withoutResending(node).ping().catch(() => {});
  }

  /** Sees to it that each log has a loop, and that there is one at the node where it belongs. */
  attend() {
    if (!this.#isRunning) return;
    const now = performance.now();
    for (const cursor of this.#parts.cursors.values()) {
      if (cursor.address === undefined) this.interrupt((cursor.address = this.#parts.link.addressOf(cursor.slot)));
      for (const address of [this.#preferred(cursor, now), cursor.address]) if (!this.#watched.has(address)) this.#watch(address);
    }
  }

  /** @param {Cursor} cursor @param {number} now */
  #preferred({ slot, atLeaderUntil }, now) {
    return now < atLeaderUntil ? this.#parts.link.addressOf(slot) : this.#parts.link.replicaOf(slot);
  }

  /** The logs of a node's loop. One that belongs elsewhere stays until that loop takes it, so it is never without one. @param {string} address */
  #take(address) {
    if (!this.#isRunning) return [];
    const now = performance.now();
    const cursors = [...this.#parts.cursors.values()].filter((cursor) => cursor.address === address || this.#preferred(cursor, now) === address);
    for (const cursor of cursors) cursor.address = address;
    return cursors;
  }

  /** @param {string} address */
  async #watch(address) {
    const { link, owner } = this.#parts;
    const pace = new Pace();
    this.#watched.add(address);
    for (let cursors = this.#take(address); cursors.length; cursors = this.#take(address)) {
      const isEarlier = this.#isEarlier(address);
      const due = cursors.filter((cursor) => this.#needsTransaction(cursor, isEarlier));
      if (due.length === cursors.length) link.leave(address);
      // A shard that doesn't answer must not hold up the others.
      if (due.length) await within("a shard", Promise.all(due.map((cursor) => this.#read(cursor))), RETRY_MS).catch(() => {});
      const longestMs = owner.betweenReads(this.#turnover);
      this.#turnover = 0;
      if (due.length) this.attend();
      const taken = this.#take(address);
      const idle = taken.filter((cursor) => this.#mayListen(cursor, address));
      const isTroubled = idle.length < taken.length || idle.some(({ log }) => this.#isLate(log));
      if (taken.length && !idle.some(({ hasNews }) => hasNews)) await this.#listen(address, idle, Math.min(longestMs, isTroubled ? RETRY_MS : Infinity));
      for (const cursor of cursors) if (cursor.isResuming && link.isDown(cursor.log.history)) cursor.isResuming = false;
      const delayMs = pace.take(performance.now());
      if (delayMs) await sleep(delayMs);
      this.attend();
    }
    this.#watched.delete(address);
  }

  /**
   * In a cluster a replica goes on giving proofs while a transaction waits for a leader that is gone. A standalone port may hold the whole
   * XREAD for such a shard, and news that only the transaction can bring would end every wait.
   * @param {Cursor} cursor @param {string} address
   */
  #mayListen({ isReading, hasNews, log }, address) {
    const isBusy = isReading || this.#parts.link.isDown(log.history);
    return !isBusy || (address !== "" && !hasNews && !this.#isEarlier(address));
  }

  /** @param {string} address */
  #isEarlier(address) {
    const node = this.#parts.link.nodeAt(address);
    return node !== undefined && this.#earlier.has(node.stream);
  }

  /** @param {Cursor} cursor @param {boolean} isEarlier */
  #needsTransaction({ log, isReading, isResuming, hasNews, askedAt }, isEarlier) {
    if (isReading) return false;
    return hasNews || (!isResuming && performance.now() - askedAt >= RETRY_MS && (isEarlier || this.#isLate(log)));
  }

  /** @param {import("./l1.js").Log} log */
  #isLate({ isPaused, verifiedAt, brokenAt, neededAt }) {
    return isPaused || verifiedAt < Math.max(brokenAt, neededAt, performance.now() - this.#lateMs);
  }

  /** The options that only newer servers know. */
  #details() {
    const { number } = this.#parts.database;
    return number === undefined ? ["REASONS"] : ["DB", number, "REASONS"];
  }

  /** Waits for changes and proofs. @param {string} address @param {Cursor[]} cursors @param {number} longestMs */
  async #listen(address, cursors, longestMs) {
    const { link, hearing } = this.#parts;
    const node = link.nodeAt(address);
    const isResuming = cursors.some((cursor) => cursor.isResuming);
    for (const cursor of cursors) cursor.isResuming = false;
    if (!node || !cursors.length) return isResuming ? undefined : sleep(POLL_MS);

    const socket = node.stream;
    const generation = this.#generation;
    const askedAt = performance.now();
    const names = cursors.map(({ slot }) => logName(slot));
    const ids = cursors.map(({ id }) => id);
    const isEarlier = this.#earlier.has(socket);
    const blockMs = Math.ceil(Math.min(isEarlier ? RETRY_MS : WAIT_SHARE * this.#lateMs, longestMs));
    const options = isEarlier ? ["COUNT", 1] : ["COUNT", MAX_NEWS, ...this.#details(), "CONFIRM"];
    if (!isResuming) options.push("BLOCK", blockMs);
    try {
      // If one of the shards has lost its leader, it would block each new connection too.
      const asking = withoutResending(node).callBuffer("xread", ...options, ...hearing.filter(), "STREAMS", ...names, ...ids);
      if (!isEarlier && !isResuming) this.#blocked.set(address, node);
      // A client for one node has no other to turn to.
      const timeoutMs = address ? blockMs + Math.max(REPLY_SHARE * this.#lateMs, RETRY_MS) : Infinity;
      const reply = await within("a node", asking, timeoutMs).finally(() => this.#blocked.delete(address));
      if (generation !== this.#generation) return;
      for (const [name, entries] of /** @type {[Buffer, LogEntry[]][] | null} */ (reply) ?? []) {
        const at = names.indexOf(name.toString());
        const cursor = cursors[at];
        if (cursor.id === ids[at] && !cursor.hasEnded) this.#takeNews(cursor, entries, askedAt, socket);
      }
    } catch (error) {
      if (isUnknownOption(error) && !isEarlier) return void this.#earlier.add(socket);
      const movedSlot = redirectOf(error);
      const lacking = cursors.filter(({ slot }) => slot === movedSlot && link.addressOf(slot) !== address);
      for (const cursor of lacking) cursor.address = undefined;
      if (lacking.length) return link.noteLack(node, lacking[0].slot);
      // The transaction finds the shard, or reports why it cannot.
      for (const cursor of cursors) cursor.log.neededAt = performance.now();
      link.refresh();
      await sleep(RETRY_MS);
    }
  }

  /**
   * Only a proof names the shard, so changes without one may be of another that has the slot by now.
   * @param {Cursor} cursor @param {LogEntry[]} entries @param {number} askedAt @param {object} socket
   */
  #takeNews(cursor, entries, askedAt, socket) {
    const { log } = cursor;
    const [id, [, , kind, position, , age, , evicted]] = entries[entries.length - 1];
    if (kind.toString() !== "confirmed" || !position.toString().startsWith(`${log.history}:`)) {
      cursor.hasNews = true;
      return;
    }
    if (entries.length > 1) this.#apply(cursor, entries.slice(0, -1));
    cursor.advance(id.toString());
    const now = performance.now();
    log.verifiedAt = Math.max(log.verifiedAt, Math.min(askedAt - Number(age.toString()), now));
    log.lateMs = this.#lateMs;
    if (log.verifiedAt >= now - this.#lateMs) log.isPaused = false;
    const count = Number(evicted.toString());
    if (cursor.evicted?.socket === socket) this.#turnover += CHANGES_PER_EVICTION * Math.max(count - cursor.evicted.count, 0);
    cursor.evicted = { count, socket };
  }

  /** @param {Cursor} cursor @param {LogEntry[]} changes */
  #apply(cursor, changes) {
    // A change without a reason may be an eviction.
    for (const [, fields] of changes) if (fields[2].toString() === "key" && !fields[7]) this.#turnover++;
    this.#parts.owner.apply(cursor, changes);
  }

  /** @param {Cursor} cursor */
  async #read(cursor) {
    Object.assign(cursor, { isReading: true, isResuming: false, hasNews: false, askedAt: performance.now() });
    await this.#readOn(cursor).catch((error) => this.#parts.owner.pauseAfter(error));
    cursor.isReading = false;
  }

  /** @param {Cursor} cursor */
  async #readOn(cursor) {
    const { owner } = this.#parts;
    const { log, id, askedAt } = cursor;
    const { confirmed } = log;
    const generation = this.#generation;
    const found = await this.#transact(cursor);
    if (cursor.hasEnded || cursor.id !== id || generation !== this.#generation) return;
    if (found.history !== log.history) return owner.lookElsewhere(cursor, found.history);
    const changes = /** @type {LogEntry[]} */ (found.replies[1]);
    // Changes carry the exact lineage, in every release.
    const lineage = changes[0]?.[1][1].toString() ?? cursor.lineage;
    // A leader that is behind what a leader has confirmed was put back from a backup.
    if (found.index < confirmed || lineage !== (cursor.lineage ??= lineage)) return owner.end(cursor);
    // After a pause, fetching the entries again costs less than reading so many changes.
    if (log.isPaused && changes.length === MAX_CHANGES) return owner.end(cursor);
    log.confirm(found.index);
    cursor.atLeaderUntil = askedAt + AT_LEADER_MS;
    cursor.gone.clear();
    this.#apply(cursor, changes);
    const last = changes.at(-1)?.[0].toString() ?? cursor.id;
    // XRANGE also stops short if the log forgets what it was about to read.
    const { floor } = describe(found.replies[2]);
    cursor.hasNews = changes.length === MAX_CHANGES || (floor !== found.floor && floor >= indexOf(last));
    cursor.advance(!cursor.hasNews && indexOf(last) <= found.index ? idAfter(found.index) : last);
    if (cursor.hasNews) return;
    log.verifiedAt = Math.max(log.verifiedAt, askedAt);
    log.isPaused = false;
  }

  /** @param {Cursor} cursor */
  async #transact({ log, slot, probe, id }) {
    const { link, hearing } = this.#parts;
    const name = logName(slot);
    /** @param {(string | number)[]} details */
    const ask = (details) => {
      // EXISTS is only answered by the leader; XRANGE by every replica.
      const range = ["xrangeBuffer", name, `(${id}`, "+", "COUNT", MAX_CHANGES, ...details, ...hearing.filter()];
      return link.read(log.history, probe, (client) => readAt(client, slot, ["exists", nameOf(probe)], range, ["xinfo", "STREAM", name]));
    };
    if (this.#isEarlier(link.addressOf(slot))) return ask([]);
    return ask(this.#details()).catch((error) => (isUnknownOption(error) ? ask([]) : Promise.reject(error)));
  }
}
