// Reads the shards' invalidation logs and tells the cache what has changed.
//
// A transaction on a shard's leader reads what is new, and so proves that nothing acknowledged before is missing; then one XREAD
// waits for news in all logs that the node leads. A log that gets no answer is tried again from where it stood, at whichever node
// leads the shard then. Nobody needs to be told: without answers `verifiedAt` gets old by itself.
//
// A log is that of one *history*, `shard:lineage`. It is followed from the first use of one of its keys on, or from the start if all are.
import { EventEmitter, once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Breaker } from "./breaker.js";
import { explain, isForbidden, isRefused } from "./errors.js";
import { bytesOf, idInSlot, idOf, nameOf, parseRanges, rangesOf, slotOf, slotsIn } from "./keys.js";
import { Log } from "./l1.js";
import { NO_LOG, describe, idAfter, indexOf, isInexact, lacksLog, logName, readAt } from "./position.js";
import { withoutResending } from "./request.js";
import { Shards } from "./shards.js";
import { within } from "./within.js";

/** @import { Ranges } from "./keys.js" */

/** How long XREAD waits for news; so often each log is verified. */
const WAIT_MS = 100;
/** After a failure, and after a refusal. */
const PAUSE_MS = 100;
const REFUSED_PAUSE_MS = 1_000;
/** Who waits for a change that no log would report looks again after this. */
const POLL_MS = 50;
/** Changes in a reply, at most; the server's limit too. */
const MAX_CHANGES = 10_000;
/** Slots in which a log is looked for when it isn't where it was. */
const MAX_GONE = 20;
/** If all logs are followed, new shards are looked for so often: a log tells of slots that leave before another shard has them. */
const SURVEY_MS = 1_000;

const LACKS_LOG = "changes of some keys cannot be followed: the node has no replica of their shard, and not all nodes are upgraded";

/**
 * A log was read up to `id`, by the name that `slot` gives it, and listeners have heard of all up to the index `told`. `probe` is a key
 * there that the user may read. `gone` are slots where it was looked for in vain since; `slots` are all that it was seen to have.
 * @typedef {{ log: Log, slot: number, probe: string, id: string, told: number, gone: Set<number>, slots: Set<number>, lineage?: string,
 *   isResumed: boolean, isReading: boolean, hasNews: boolean, askedAt: number }} Cursor
 */

/**
 * Who takes the changes in. `isAll`: every key that was read with the log may have changed, in whichever slot.
 * @typedef {{ change(log: Log, key: string, index: number): void,
 *   changeSlots(log: Log, ranges: Ranges, index: number, isAll: boolean): void }} Audience
 */

export class Follower {
  #link;
  #shards;
  #audience;
  #tell;
  #report;
  /** By history. @type {Map<string, Cursor>} */
  #cursors = new Map();
  /** Histories that are about to be followed. @type {Map<string, Promise<void>>} */
  #beginning = new Map();
  /** Addresses of the nodes whose logs a loop reads. @type {Set<string>} */
  #watched = new Set();
  /** Slots whose logs are to be followed once it is known which they are. @type {Set<number>} */
  #wanted = new Set();
  /** How the keys begin that the user may hear of; `[""]`: all. @type {string[] | undefined} */
  #prefixes;
  /** One request at a time, however many surveys fail meanwhile. @type {Promise<unknown> | undefined} */
  #askingPrefixes;
  /** If all logs are followed: the indexes to go on from, by history. @type {Promise<Map<string, number>> | undefined} */
  #saved;
  /** `key ID` for who waits for a key's change; as many as there are loads. */
  #changes = new EventEmitter().setMaxListeners(0);
  /** @type {NodeJS.Timeout | undefined} */
  #surveys;
  #isPaused = false;
  #isSurveying = false;
  #needsSurvey = false;
  #isClosed = false;
  /** What was read: changed keys, and times that whole slots were to be dropped. */
  counts = { changes: 0, flushes: 0 };

  /**
   * @param {import("./position.js").Client} client @param {import("./link.js").Link} link @param {Audience} audience
   * @param {import("./cache.js").Tell} tell @param {import("./errors.js").Report} report
   */
  constructor(client, link, audience, tell, report) {
    this.#link = link;
    link.connection.on("close", () => this.#noteBreak()).on("-node", (_, address) => this.#noteBreak(address));
    this.#shards = new Shards(client);
    this.#audience = audience;
    this.#tell = tell;
    this.#report = report;
  }

  /**
   * The log that reports a key's changes, now that the key was read in this history. The first time there is none yet: it is followed
   * from then on.
   * @param {string} history @param {string} key
   */
  logOf(history, key, slot = slotOf(key)) {
    if (history === NO_LOG) return undefined;
    this.#shards.note(slot, history);
    this.#follow(history, slot);
    this.#cursors.get(history)?.slots.add(slot);
    return this.logAt(key, slot);
  }

  /** The log that is thought to report a key's changes, if it is followed. @param {string} key */
  logAt(key, slot = slotOf(key)) {
    const log = this.#cursors.get(this.#shards.at(slot) ?? "")?.log;
    return log && this.#hears(key) ? log : undefined;
  }

  /** Has the log of a slot's shard followed, though nothing was read there. @param {number} slot */
  want(slot) {
    const history = this.#shards.at(slot);
    if (history !== undefined) return void this.#follow(history, slot);
    this.#wanted.add(slot);
    this.#resurvey();
  }

  /** Resolves when a key may have changed, or after `ms`. @param {string} key @param {number} ms */
  async changeOf(key, ms) {
    const patience = this.logAt(key) && !this.#isPaused ? ms : Math.min(ms, POLL_MS);
    await once(this.#changes, `key ${key}`, { signal: AbortSignal.timeout(patience) }).catch(() => {});
  }

  /**
   * Takes a position in every log, the saved one where the log reaches back to it, and reads none until `catchUp`.
   * @param {Promise<Map<string, number>>} saved @returns {Promise<Ranges>} The slots of the logs that could not be resumed.
   */
  async followAll(saved) {
    this.#saved = saved;
    this.#isPaused = true;
    await saved;
    while (!(await this.#survey())) await this.#idle();
    return rangesOf([...this.#cursors.values()].flatMap(({ isResumed, slots }) => (isResumed ? [] : [...slots])));
  }

  /** Reads on, and resolves when listeners have heard of everything up to now. */
  async catchUp() {
    const now = performance.now();
    this.#isPaused = false;
    if (!this.#isClosed) this.#surveys = setInterval(() => this.#resurvey(), SURVEY_MS).unref();
    this.#attend();
    do await this.#idle();
    while ([...this.#cursors.values()].some(({ log }) => log.verifiedAt < now));
  }

  /** How far listeners have heard, as `shard:lineage:index`. */
  positions() {
    return Array.from(this.#cursors, ([history, { told }]) => (told < 0 ? [] : `${history}:${told}`)).flat().sort();
  }

  close() {
    this.#isClosed = true;
    clearInterval(this.#surveys);
    this.#shards.close();
    this.#link.close();
  }

  async #idle() {
    await sleep(POLL_MS);
    if (this.#isClosed) throw new Error("the cache was closed");
  }

  /** @param {string} key */
  #hears(key) {
    if (!this.#prefixes || this.#prefixes[0] === "") return Boolean(this.#prefixes);
    const bytes = bytesOf(nameOf(key));
    return this.#prefixes.map((prefix) => bytesOf(nameOf(prefix))).some((prefix) => prefix.equals(bytes.subarray(0, prefix.length)));
  }

  /** The options that confine XREAD and XRANGE to those keys. */
  #filter() {
    return (this.#prefixes ?? []).flatMap((prefix) => (prefix ? ["PREFIX", nameOf(prefix)] : []));
  }

  /** A key in a slot that the user may read. @param {number} slot */
  #probeIn(slot) {
    return this.#prefixes?.map((prefix) => (prefix ? idInSlot(slot, prefix) : logName(slot))).find(Boolean);
  }

  async #learnPrefixes() {
    if (this.#prefixes) return;
    this.#askingPrefixes ??= this.#link.connection.callBuffer("invalidations", "prefixes").finally(() => (this.#askingPrefixes = undefined));
    const reply = await this.#askingPrefixes.catch((error) => {
      if (!isRefused(error)) throw error;
      return [""]; // the user may not ask, and perhaps still read all logs
    });
    if (this.#prefixes) return;
    this.#prefixes = /** @type {Buffer[]} */ (reply).map(idOf);
    if (!this.#prefixes.length) this.#report("nothing is kept in this process: the user may read no prefix as a whole");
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
      this.#prefixes = undefined;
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
    const [prefixes, probe] = [this.#prefixes, this.#probeIn(slot)];
    if (probe === undefined) return;
    // A single node notes changes from the first reader on.
    await this.#link.read(history, probe, (client) => client.call("xread", "COUNT", 1, ...this.#filter(), "STREAMS", logName(slot), "$"));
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
    if (prefixes !== this.#prefixes) return;
    saved?.delete(history);
    const log = new Log(history, isResumed ? from : found.index, begunAt, new Breaker((isOpen) => this.#tell("breaker", slot, isOpen)));
    const state = { isResumed, isReading: false, hasNews: false, askedAt: -Infinity };
    const slots = new Set(this.#shards.all().get(history));
    const cursor = { log, slot, probe, id: idAfter(log.index), told: -1, gone: new Set(), slots, ...state };
    this.#cursors.set(history, cursor);
    if (!isResumed) this.#tell("dropped", rangesOf(slots)); // what was read before may have changed unheard
    this.#advance(cursor, cursor.id);
    this.#attend();
    this.#resurvey();
  }

  /** What was kept with the log is never served again. @param {Cursor} cursor */
  #end({ log, slots }) {
    if (this.#cursors.get(log.history)?.log !== log) return;
    this.#cursors.delete(log.history);
    log.verifiedAt = -Infinity;
    this.#wakeAll();
    this.#tell("dropped", rangesOf(slots));
    this.#resurvey();
  }

  /** A connection is lost: that to one node, or all. @param {string} [address] */
  #noteBreak(address) {
    for (const { log, slot } of this.#cursors.values()) {
      if (!address || this.#link.addressOf(slot) === address) log.brokenAt = performance.now();
    }
  }

  #wakeAll() {
    for (const waited of this.#changes.eventNames()) if (waited !== "error") this.#changes.emit(waited);
  }

  /** Sees to it that each log is read by the loop of the node that leads it. */
  #attend() {
    if (this.#isPaused || this.#isClosed) return;
    for (const { slot } of this.#cursors.values()) {
      const address = this.#link.addressOf(slot);
      if (!this.#watched.has(address)) this.#watch(address);
    }
  }

  /** Reads the logs that a node leads, for as long as there are any. @param {string} address */
  async #watch(address) {
    const led = () => [...this.#cursors.values()].filter(({ slot }) => this.#link.addressOf(slot) === address);
    this.#watched.add(address);
    for (let cursors = led(); cursors.length && !this.#isClosed; cursors = led()) {
      const now = performance.now();
      const due = cursors.filter(({ isReading, hasNews, askedAt }) => !isReading && (hasNews || now - askedAt >= WAIT_MS));
      // A shard that doesn't answer must not hold up the others.
      await within("a shard", Promise.all(due.map((cursor) => this.#read(cursor))), WAIT_MS).catch(() => {});
      const idle = led().filter(({ isReading, log }) => !isReading && !this.#link.isDown(log.history));
      if (!idle.some(({ hasNews }) => hasNews)) await this.#awaitNews(address, idle);
      this.#attend();
    }
    this.#watched.delete(address);
  }

  /** @param {string} address @param {Cursor[]} cursors */
  async #awaitNews(address, cursors) {
    const node = this.#link.nodeAt(address);
    if (!node || !cursors.length) return sleep(POLL_MS);
    const names = cursors.map(({ slot }) => logName(slot));
    try {
      const streams = ["STREAMS", ...names, ...cursors.map(({ id }) => id)];
      // If one of the shards has lost its leader, it would block each new connection too.
      const asking = withoutResending(node).call("xread", "COUNT", 1, "BLOCK", WAIT_MS, ...this.#filter(), ...streams);
      const news = /** @type {[name: string][] | null} */ (await asking);
      for (const [name] of news ?? []) cursors[names.indexOf(name)].hasNews = true;
    } catch {
      await sleep(PAUSE_MS); // the next read finds the shard, or reports why it cannot
    }
  }

  /** @param {Cursor} cursor */
  async #read(cursor) {
    Object.assign(cursor, { isReading: true, hasNews: false, askedAt: performance.now() });
    await this.#readOn(cursor).catch((error) => this.#pauseAfter(error));
    cursor.isReading = false;
  }

  /** @param {Cursor} cursor */
  async #readOn(cursor) {
    const { log, slot, askedAt } = cursor;
    const [name, confirmed] = [logName(slot), log.confirmed];
    // EXISTS is only answered by the leader; XRANGE by every copy.
    const range = ["xrangeBuffer", name, `(${cursor.id}`, "+", "COUNT", MAX_CHANGES, ...this.#filter()];
    const commands = [["exists", nameOf(cursor.probe)], range, ["xinfo", "STREAM", name]];
    const found = await this.#link.read(log.history, cursor.probe, (client) => readAt(client, slot, ...commands));
    if (log.verifiedAt === -Infinity) return;
    if (found.history !== log.history) return this.#lookElsewhere(cursor, found.history);
    const changes = /** @type {[id: Buffer, fields: Buffer[]][]} */ (found.replies[1]);
    // Changes carry the exact lineage, in every release.
    const lineage = changes[0]?.[1][1].toString() ?? cursor.lineage;
    // A leader that is behind what a leader has confirmed was put back from a backup.
    if (found.index < confirmed || lineage !== (cursor.lineage ??= lineage)) return this.#end(cursor);
    log.confirm(found.index);
    cursor.gone.clear();
    this.#apply(cursor, changes);
    const last = changes.at(-1)?.[0].toString() ?? cursor.id;
    // XRANGE also stops short if the log forgets what it was about to read.
    const { floor } = describe(found.replies[2]);
    cursor.hasNews = changes.length === MAX_CHANGES || (floor !== found.floor && floor >= indexOf(last));
    this.#advance(cursor, !cursor.hasNews && indexOf(last) <= found.index ? idAfter(found.index) : last);
    if (!cursor.hasNews) log.verifiedAt = askedAt;
  }

  /** @param {Cursor} cursor @param {string} id */
  #advance(cursor, id) {
    const index = indexOf(id);
    [cursor.id, cursor.log.index] = [id, index];
    // After the events that are on their way to the listeners; and more changes of the same entry may follow.
    process.nextTick(() => (cursor.told = id === idAfter(index) ? index : index - 1));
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
    this.#attend();
  }

  /**
   * A change is `lineage n key k`, or `lineage n flush reason slots 0-5461,7`.
   * @param {Cursor} cursor @param {[id: Buffer, fields: Buffer[]][]} changes
   */
  #apply(cursor, changes) {
    // A migration names each slot in a change of its own; those of one log entry are dropped together.
    /** @type {Map<number, { ranges: Ranges, isAll: boolean }>} */
    const flushes = new Map();
    for (const [id, [, , what, name, , slots]] of changes) {
      const index = indexOf(id.toString());
      if (what.toString() === "key") {
        const key = idOf(name);
        this.counts.changes++;
        this.#audience.change(cursor.log, key, index);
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
    if (!flushes.size) return;
    this.#wakeAll();
    this.#resurvey();
  }
}
