// Decides which invalidation logs a cache follows and when, and tells the cache what has changed. log_reader.js reads them.
//
// A log is that of one *history*, `shard:lineage`. It is followed from the first use of one of its keys on, or from the start if all are.
//
// A cache that nobody uses or depends on *pauses*: it keeps its entries and positions, and reads no log. Invariant: from then on no entry
// is served until its log has been read on.
import { EventEmitter, once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Breaker } from "./breaker.js";
import { Cursor } from "./cursor.js";
import { explain, isForbidden, isRefused } from "./errors.js";
import { idInSlot, idOf, nameOf, parseRanges, rangesOf, slotOf, slotsIn } from "./keys.js";
import { Log } from "./l1.js";
import { LogReader } from "./log_reader.js";
import { NO_LOG, idAfter, indexOf, isInexact, lacksLog, logName, readAt } from "./position.js";
import { Shards } from "./shards.js";
import { within } from "./within.js";

/** @import { LogEntry } from "./cursor.js" */
/** @import { Ranges } from "./keys.js" */

/** After a failure, and after a refusal. */
const PAUSE_MS = 100;
const REFUSED_PAUSE_MS = 1_000;
/** Who waits for a change that no log would report looks again after this. */
const POLL_MS = 50;
/** Slots in which a log is looked for when it isn't where it was. */
const MAX_GONE = 20;
/**
 * If all logs are followed, new shards are looked for so often: a log tells of slots that leave before another shard has them. The gap
 * doubles while no log tells of any.
 */
const SURVEY_MS = 1_000;
const MAX_SURVEY_MS = 32_000;
/** A cache pauses after so long without a read or write. */
const IDLE_MS = 5_000;
/** The first reads after a pause wait for the logs for `softTimeoutMs`, up to this. */
const MAX_CATCH_UP_MS = 1_000;

const LACKS_LOG = "changes of some keys cannot be followed: the node has no replica of their shard, and not all nodes are upgraded";

/**
 * Who takes the changes in. `isAll`: every key that was read with the log may have changed, in whichever slot.
 * @typedef {{ change(log: Log, key: string, index: number, reason?: string): void,
 *   changeSlots(log: Log, ranges: Ranges, index: number, isAll: boolean): void }} Audience
 */

/**
 * `hits` counts the reads that the follower does not see. `isNeeded`: somebody depends on the logs, though nothing is read or written.
 * @typedef {{ hits(): number, isNeeded(now: number): boolean }} Demand
 */

/**
 * @typedef {{ client: import("./position.js").Client, link: import("./link.js").Link, hearing: import("./hearing.js").Hearing,
 *   database: import("./database.js").Database, audience: Audience, demand: Demand, tell: import("./cache.js").Tell,
 *   report: import("./errors.js").Report }} Parts
 */

export class Follower {
  /** Is called between two reads of the logs (log_reader.js). @type {(turnover: number, now: number) => number} */
  betweenReads = () => Infinity;
  #link;
  #hearing;
  #database;
  #reader;
  #demand;
  #catchUpMs;
  #shards;
  #audience;
  #tell;
  #report;
  /** By history. @type {Map<string, Cursor>} */
  #cursors = new Map();
  /** Histories that are about to be followed. @type {Map<string, Promise<void>>} */
  #beginning = new Map();
  /** Slots whose logs are to be followed once it is known which they are. @type {Set<number>} */
  #wanted = new Set();
  /** One request at a time, however many surveys fail meanwhile. @type {Promise<unknown> | undefined} */
  #askingPrefixes;
  /** If all logs are followed: the indexes to go on from, by history. @type {Promise<Map<string, number>> | undefined} */
  #saved;
  /** `key ID` for who waits for a key's change; as many as there are loads. */
  #changes = new EventEmitter().setMaxListeners(0);
  /** @type {NodeJS.Timeout | undefined} */
  #surveys;
  /** Calls of `use`. */
  #uses = 0;
  /** When the count of uses and hits was last seen to rise. */
  #active = { count: 0, at: 0 };
  /** From the end of a pause until all logs have been read on, or that has taken too long. @type {Promise<unknown> | undefined} */
  #catchingUp;
  /** @type {(() => void) | undefined} */
  #caughtUp;
  #isPaused = false;
  #isSurveying = false;
  #needsSurvey = false;
  #isClosed = false;
  /** What was read: changed keys, and times that whole slots were to be dropped. */
  counts = { changes: 0, flushes: 0 };

  /** @param {Parts} parts @param {Record<"maxStalenessMs" | "softTimeoutMs" | "hardTimeoutMs", number>} limits */
  constructor({ client, link, hearing, database, audience, demand, tell, report }, limits) {
    this.#link = link;
    link.connection.on("close", () => this.#noteBreak()).on("-node", (_, address) => this.#noteBreak(address));
    this.#hearing = hearing;
    this.#database = database;
    this.#shards = new Shards(client);
    this.#audience = audience;
    this.#demand = demand;
    this.#tell = tell;
    this.#report = report;
    this.#catchUpMs = Math.min(limits.softTimeoutMs, limits.hardTimeoutMs, MAX_CATCH_UP_MS);
    /** @type {import("./log_reader.js").Owner} */
    const owner = {
      apply: (cursor, changes) => this.#apply(cursor, changes),
      end: (cursor) => this.#end(cursor),
      lookElsewhere: (cursor, found) => this.#lookElsewhere(cursor, found),
      pauseAfter: (error) => this.#pauseAfter(error),
      betweenReads: (turnover) => this.#betweenReads(turnover),
    };
    this.#reader = new LogReader({ link, hearing, database, cursors: this.#cursors, owner }, limits.maxStalenessMs);
    hearing.onWidened = () => {
      // Of the further keys, only the changes behind these positions will be heard.
      for (const { log } of this.#cursors.values()) log.noteChangeOfAll(log.index);
      this.#reader.askAgain();
    };
  }

  /** To be called before a key is fetched or written. Just after a pause it gives the end of the wait for the logs. @param {string} key */
  use(key) {
    this.#hearing.use(key);
    if (!this.wants(key)) return undefined;
    this.#resume();
    return this.#catchingUp;
  }

  /** The application wants to know of changes, and not only of those of its keys. */
  listen() {
    this.#hearing.widen();
    this.#resume();
  }

  /** The client has selected another database. @param {number} database */
  restartIn(database) {
    if (this.#isClosed) return;
    this.#link.select(database);
    for (const cursor of this.#cursors.values()) this.#end(cursor);
  }

  /**
   * The log that reports a key's changes, now that the key was read in this history. The first time there is none yet: it is followed
   * from then on.
   * @param {string} history @param {string} key
   */
  logOf(history, key, slot = slotOf(key)) {
    if (history === NO_LOG || !this.wants(key)) return undefined;
    this.#shards.note(slot, history);
    this.#follow(history, slot);
    this.#cursors.get(history)?.slots.add(slot);
    return this.logAt(key, slot);
  }

  /** The log that is thought to report a key's changes, if it is followed. @param {string} key */
  logAt(key, slot = slotOf(key)) {
    const log = this.#cursors.get(this.#shards.at(slot) ?? "")?.log;
    return log && this.#hearing.hears(key) ? log : undefined;
  }

  /** Whether a log is to report a key's changes, now or once it is followed. @param {string} key */
  wants(key) {
    return this.#hearing.wants(key);
  }

  /** Has the log of a key's shard followed, though nothing was read there. @param {string} key @param {number} slot */
  want(key, slot) {
    if (!this.wants(key)) return;
    const history = this.#shards.at(slot);
    if (history !== undefined) return void this.#follow(history, slot);
    this.#wanted.add(slot);
    this.#resurvey();
  }

  /** Resolves when a key may have changed, or after `ms`. @param {string} key @param {number} ms */
  async changeOf(key, ms) {
    const patience = this.logAt(key) && this.#reader.isRunning ? ms : Math.min(ms, POLL_MS);
    await once(this.#changes, `key ${key}`, { signal: AbortSignal.timeout(patience) }).catch(() => {});
  }

  /**
   * Takes a position in every log, the saved one where the log reaches back to it, and reads none until `catchUp`.
   * @param {Promise<Map<string, number>>} saved @returns {Promise<Ranges>} The slots of the logs that could not be resumed.
   */
  async followAll(saved) {
    this.#saved = saved;
    this.#reader.stop();
    this.#hearing.widen();
    await saved;
    while (!(await this.#survey())) await this.#idle();
    return rangesOf([...this.#cursors.values()].flatMap(({ isResumed, slots }) => (isResumed ? [] : [...slots])));
  }

  /** Reads on, and resolves when listeners have heard of everything up to now. */
  async catchUp() {
    const now = performance.now();
    for (const { log } of this.#cursors.values()) log.neededAt = now;
    if (!this.#isClosed) this.#reader.start();
    this.#planSurvey(SURVEY_MS);
    do await this.#idle();
    while ([...this.#cursors.values()].some(({ log }) => log.verifiedAt < now));
  }

  /** How far listeners have heard, as `shard:lineage:index`. */
  positions() {
    return Array.from(this.#cursors, ([history, { told }]) => (told < 0 ? [] : `${history}:${told}`)).flat().sort();
  }

  close() {
    this.#isClosed = true;
    clearTimeout(this.#surveys);
    this.#reader.stop();
    this.#caughtUp?.();
    this.#shards.close();
    this.#link.close();
  }

  async #idle() {
    await sleep(POLL_MS);
    if (this.#isClosed) throw new Error("the cache was closed");
  }

  /** @param {number} turnover */
  #betweenReads(turnover) {
    const now = performance.now();
    if (this.#caughtUp && ![...this.#cursors.values()].some(({ log }) => log.isPaused)) this.#caughtUp();
    const count = this.#uses + this.#demand.hits();
    if (count !== this.#active.count) this.#active = { count, at: now };
    else if (now - this.#active.at >= IDLE_MS) this.#pauseUnlessNeeded(now);
    return this.betweenReads(turnover, now);
  }

  /** @param {number} now */
  #pauseUnlessNeeded(now) {
    this.#active.at = now;
    if (this.#saved || this.#beginning.size || !this.#reader.isHealthy(now) || this.#demand.isNeeded(now)) return;
    this.#isPaused = true;
    this.#reader.stop();
    for (const { log } of this.#cursors.values()) log.isPaused = true;
  }

  #resume() {
    this.#uses++;
    if (!this.#isPaused || this.#isClosed) return;
    this.#isPaused = false;
    for (const cursor of this.#cursors.values()) cursor.isResuming = true;
    const caughtUp = new Promise((resolve) => (this.#caughtUp = () => resolve(undefined)));
    this.#catchingUp = within("the cluster", caughtUp, this.#catchUpMs).catch(() => {}).finally(() => {
      this.#catchingUp = undefined;
      this.#caughtUp = undefined;
    });
    this.#reader.askAgain();
    this.#reader.start();
  }

  /** @param {number} ms */
  #planSurvey(ms) {
    clearTimeout(this.#surveys);
    if (this.#isClosed) return;
    this.#surveys = setTimeout(() => {
      this.#resurvey();
      this.#planSurvey(Math.min(2 * ms, MAX_SURVEY_MS));
    }, ms).unref();
  }

  /** Slots may be on their way to a shard that is not known yet. */
  #expectMoves() {
    this.#wakeAll();
    this.#resurvey();
    if (this.#surveys) this.#planSurvey(SURVEY_MS);
  }

  /** A key in a slot that the user may read. @param {number} slot */
  #probeIn(slot) {
    return this.#hearing.permitted?.map((prefix) => (prefix ? idInSlot(slot, prefix) : logName(slot))).find(Boolean);
  }

  async #learnPrefixes() {
    if (this.#hearing.permitted) return;
    this.#askingPrefixes ??= this.#link.askPrefixes().finally(() => (this.#askingPrefixes = undefined));
    const reply = await this.#askingPrefixes.catch((error) => {
      if (!isRefused(error)) throw error;
      return [""]; // the user may not ask, and perhaps still read all logs
    });
    if (this.#hearing.permitted) return;
    const permitted = (this.#hearing.permitted = /** @type {Buffer[]} */ (reply).map(idOf));
    if (!permitted.length) this.#report("nothing is kept in this process: the user may read no prefix as a whole");
  }

  /** Waits after a failure. An outage is the breakers' affair; what the cluster refuses is reported. @param {unknown} cause */
  async #pauseAfter(cause) {
    if (this.#isClosed) return;
    const error = explain(cause, this.#link.connection);
    if (lacksLog(error)) this.#report(LACKS_LOG);
    else if (isRefused(error)) this.#report(error, "the invalidation log cannot be read, so nothing is kept in this process");
    if (isForbidden(error)) {
      // The user's rights have changed.
      for (const cursor of this.#cursors.values()) this.#end(cursor);
      this.#hearing.permitted = undefined;
    }
    await sleep(isRefused(error) ? REFUSED_PAUSE_MS : PAUSE_MS);
  }

  /** Surveys the shards soon. If all logs are to be followed, it goes on until they are. */
  async #resurvey() {
    this.#needsSurvey = true;
    if (this.#isSurveying) return;
    this.#isSurveying = true;
    while (this.#needsSurvey && !this.#isClosed) {
      this.#needsSurvey = false;
      if (!(await this.#survey()) && this.#saved) this.#needsSurvey = true;
    }
    this.#isSurveying = false;
  }

  /** Learns which shards there are, and follows those that are wanted; whether all of them are followed now. */
  async #survey() {
    try {
      await Promise.all([this.#shards.survey(), this.#learnPrefixes()]);
    } catch (error) {
      // The survey is no reason to doubt the logs that are being read.
      if (isRefused(error) && this.#saved) this.#report(error, "the shards cannot be listed");
      await (isForbidden(error) ? sleep(REFUSED_PAUSE_MS) : this.#pauseAfter(error));
      return false;
    }
    const wanted = new Set(this.#wanted);
    this.#wanted.clear();
    const following = Array.from(this.#shards.all(), async ([history, slots]) => {
      const slot = slots.find((slot) => (this.#saved || wanted.has(slot)) && this.#probeIn(slot));
      if (slot !== undefined) await this.#follow(history, slot);
      const cursor = this.#cursors.get(history);
      for (const owned of slots) cursor?.slots.add(owned);
      if (cursor && this.#shards.ambiguous.has(history)) this.#end(cursor);
      return slot === undefined || this.#cursors.has(history);
    });
    const areFollowed = (await Promise.all(following)).every(Boolean);
    if (!this.#shards.isPartial) return areFollowed;
    this.#report(LACKS_LOG);
    await sleep(REFUSED_PAUSE_MS);
    return false;
  }

  /** @param {string} history @param {number} slot */
  #follow(history, slot) {
    if (!this.#cursors.has(history) && !this.#beginning.has(history) && !this.#isClosed) {
      const beginning = this.#begin(history, slot).catch((error) => this.#pauseAfter(error));
      this.#beginning.set(history, beginning.finally(() => this.#beginning.delete(history)));
    }
    return this.#beginning.get(history);
  }

  /** @param {string} history @param {number} slot */
  async #begin(history, slot) {
    const [saved] = await Promise.all([this.#saved, this.#learnPrefixes()]);
    const prefixes = this.#hearing.permitted;
    const database = this.#database.number;
    const probe = this.#probeIn(slot);
    if (probe === undefined) return;
    // A single node notes changes from the first reader on.
    await this.#link.read(history, probe, (client) => client.call("xread", "COUNT", 1, ...this.#hearing.filter(), "STREAMS", logName(slot), "$"));
    if (isInexact(history)) await this.#shards.survey();
    if (this.#shards.ambiguous.has(history)) {
      this.#report("nothing of some shards is kept in this process: this release of the server does not tell them apart; upgrade it");
      return sleep(REFUSED_PAUSE_MS);
    }
    const begunAt = performance.now();
    const found = await this.#link.read(history, probe, (client) => readAt(client, slot, ["exists", nameOf(probe)]));
    if (found.history !== NO_LOG) this.#shards.note(slot, found.history);
    if (found.history !== history) return;
    const from = saved?.get(history) ?? -1;
    const isResumed = found.floor <= from && from <= found.index;
    // Listeners must drop all slots that the shard has at this position, also those that nobody has read; the log tells of later ones.
    if (saved && !isResumed) await this.#shards.survey();
    if (prefixes !== this.#hearing.permitted || database !== this.#database.number) return;
    saved?.delete(history);
    const log = new Log(history, isResumed ? from : found.index, begunAt, new Breaker((isOpen) => this.#tell("breaker", slot, isOpen)));
    const slots = new Set(this.#shards.all().get(history));
    const cursor = new Cursor(log, { slot, probe, slots, isResumed });
    log.onNeeded = () => this.#reader.interrupt(cursor.address);
    this.#cursors.set(history, cursor);
    if (!isResumed) this.#tell("dropped", rangesOf(slots)); // what was read before may have changed unheard
    cursor.advance(idAfter(log.index));
    // A saved position is of the past, so the log has had no proof yet.
    if (isResumed) log.neededAt = performance.now();
    this.#reader.attend();
    this.#resurvey();
  }

  /** What was kept with the log is never served again. @param {Cursor} cursor */
  #end({ log, slots }) {
    if (this.#cursors.get(log.history)?.log !== log) return;
    this.#cursors.delete(log.history);
    log.verifiedAt = -Infinity;
    this.#tell("dropped", rangesOf(slots));
    this.#expectMoves();
  }

  /** A connection is lost: that to one node, or all. @param {string} [address] */
  #noteBreak(address) {
    for (const cursor of this.#cursors.values()) {
      if (!address || cursor.address === address) cursor.log.brokenAt = performance.now();
    }
  }

  #wakeAll() {
    for (const waited of this.#changes.eventNames()) if (waited !== "error") this.#changes.emit(waited);
  }

  /** The cursor's slot has moved to another shard, or the log has ended. @param {Cursor} cursor @param {string} found */
  async #lookElsewhere(cursor, found) {
    const { log, gone } = cursor;
    gone.add(cursor.slot);
    await this.#shards.survey().catch(() => {});
    this.#shards.note(cursor.slot, found);
    const slot = this.#shards.all().get(log.history)?.reverse().find((slot) => !gone.has(slot) && this.#probeIn(slot));
    if (slot === undefined || gone.size === MAX_GONE) return this.#end(cursor);
    Object.assign(cursor, { slot, probe: this.#probeIn(slot), hasNews: true });
    this.#reader.attend();
  }

  /** @param {Cursor} cursor @param {LogEntry[]} changes */
  #apply(cursor, changes) {
    // A migration names each slot in a change of its own; those of one log entry are dropped together.
    /** @type {Map<number, { ranges: Ranges, isAll: boolean }>} */
    const flushes = new Map();
    for (const [id, [, , what, name, , slots, , reason]] of changes) {
      const index = indexOf(id.toString());
      if (what.toString() === "key") {
        const key = idOf(name);
        this.counts.changes++;
        this.#audience.change(cursor.log, key, index, reason?.toString());
        this.#changes.emit(`key ${key}`);
        continue;
      }
      const flush = flushes.get(index) ?? { ranges: [], isAll: false };
      flush.ranges.push(...parseRanges(slots.toString()));
      flush.isAll ||= name.toString() !== "toomany";
      flushes.set(index, flush);
    }
    for (const [index, { ranges, isAll }] of flushes) {
      // A server may name only the slots that the shard has now, not those that left it unheard.
      const dropped = rangesOf([...slotsIn(ranges), ...(isAll ? cursor.slots : [])]);
      this.counts.flushes++;
      this.#audience.changeSlots(cursor.log, dropped, index, isAll);
      this.#tell("dropped", dropped);
    }
    if (flushes.size) this.#expectMoves();
  }
}
