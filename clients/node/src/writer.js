// Sends writes in the order of their calls (order.js): with a deadline (timed_write.js), or else by versions (fence.js) and one at a time
// per key (turns.js). What can't be written is remembered (recovery.js) and written when the cluster is back (replay.js).
import { MisdirectedError, isRefused } from "./errors.js";
import { FencedWrite, versionOf } from "./fence.js";
import { slotOf } from "./keys.js";
import { OwnWrites } from "./own_writes.js";
import { Replay } from "./replay.js";
import { ShardClocks } from "./shard_clocks.js";
import { Successors } from "./successors.js";
import { TIMED_DELETE, TimedWrite, passesFor, timedScript, timedSet } from "./timed_write.js";
import { UnsentError } from "./transport.js";
import { Turns } from "./turns.js";
import { within } from "./within.js";

/** @import { Sent } from "../index.js" */
/** @import { Outcome } from "./fence.js" */
/** @import { Newest, Stamp } from "./newest.js" */
/** @import { Change, Watcher } from "./order.js" */
/** @import { Client } from "./position.js" */
/** @import { Intent, Recovery } from "./recovery.js" */
/** @import { Place } from "./successors.js" */

/**
 * Writes without a deadline hold up the client's commands of all keys until they have gone on for so long. That covers a start or a
 * failover. If it lasted, as for a user without scripts, all writes and commands would take their round trips one after the other.
 */
const MAX_STRICT_MS = 1_000;
/** Requests of one key. Further writes wait for their turn, where only the last is sent. */
const MAX_IN_FLIGHT = 128;
const REMOVAL = { text: null, ttlMs: Infinity };

/**
 * `later` is what the key is to be if the write fails. `scripted` is its form with a deadline, if it has one. `finish` does what is left
 * after a first request that has passed, and everything without one. `sentText` is what it writes, if not the text for later. Unless it
 * `isWritten`, the intent stays to hide older values, and the caller must write the key again.
 * @typedef {{ kind: "replace" | "keep", later: { text: string | null, ttlMs: number, stamp?: Stamp }, sentText?: string, isWritten?(): boolean,
 *   scripted?: import("./timed_write.js").Scripted, finish(fenced: FencedWrite, first?: Outcome): Promise<unknown> }} Write
 */

/**
 * A write that has started. Its `outcome` is undefined unless the key has, or is to get, this `text`. `isSuperseded`: the next write has
 * followed its `timed` request.
 * @typedef {import("./written_values.js").Start & { text: string | null, place: Place, timed?: TimedWrite, isSuperseded?: boolean,
 *   outcome: Promise<Sent | undefined> }} Pending
 */

/**
 * `written` sees to it that nothing older than a write is read in this process.
 * @typedef {{ remote: import("./remote.js").Remote, follower: import("./follower.js").Follower, recovery: Recovery, newest?: Newest,
 *   options: { maxIntents: number, softTimeoutMs: number, hardTimeoutMs: number }, database: import("./database.js").Database,
 *   l1: import("./l1.js").L1, order: import("./order.js").Order, values: import("./written_values.js").WrittenValues,
 *   closing: AbortSignal, closed: AbortSignal, accept(work: Promise<unknown>): void, written(key: string): void,
 *   report: import("./errors.js").Report }} Parts
 */

export class Writer {
  /** The last write of each key that is being written. @type {Map<string, Pending>} */
  pending = new Map();
  #parts;
  #turns = new Turns();
  #successors = new Successors();
  #own;
  #replay;
  #clocks;
  /** Since when no write has had a deadline. */
  #untimedSince = Infinity;
  /** @type {Watcher} */
  #watcher = {
    called: (change) => change.keys.forEach((key) => this.#forget(change, key)),
    sent: (change) => (change.isOfAllKeys ? [...this.pending.keys(), ...this.#parts.recovery.keys()] : change.keys).forEach((key) => this.#yieldTo(change, key)),
  };

  /** @param {Parts} parts */
  constructor(parts) {
    this.#parts = parts;
    this.#own = new OwnWrites(parts.recovery);
    this.#replay = new Replay(parts, this.#own);
    this.#clocks = new ShardClocks(parts.remote);
    parts.order.watchers.add(this.#watcher);
    parts.closed.addEventListener("abort", () => parts.order.watchers.delete(this.#watcher));
  }

  /** @param {string} key @param {string} text @param {number} ttlMs */
  set(key, text, ttlMs) {
    // To the script, a time to live of 0 means a removal; SET refuses it.
    const stamp = ttlMs > 0 ? this.#parts.newest?.stamp(key, performance.now()) : undefined;
    if (stamp) return this.#writeNewest(key, { text, ttlMs, stamp });
    /** @type {Write["finish"]} */
    const finish = async (fenced, first) => first ?? fenced.set(text, ttlMs);
    return this.#write(key, { kind: "replace", later: { text, ttlMs }, scripted: timedSet(text, ttlMs), finish });
  }

  /** Ends the key's lease too: nobody is to wait for a load that can't be kept. @param {string} key */
  delete(key) {
    const { remote, newest } = this.#parts;
    const stamp = newest?.stamp(key, performance.now());
    if (stamp) return this.#writeNewest(key, { ...REMOVAL, stamp });
    const scripted = { ...TIMED_DELETE, also: (/** @type {Client} */ client) => remote.endLease(client, key) };
    return this.#write(key, { kind: "replace", later: REMOVAL, scripted, finish: async (fenced, first) => first ?? fenced.delete() });
  }

  /**
   * Has `store` write to the source. Then it keeps the value if only this process's earlier writes have changed the key meanwhile, and
   * otherwise removes the key.
   * @param {string} key @param {string} text @param {number} ttlMs @param {() => Promise<unknown>} store
   */
  async writeThrough(key, text, ttlMs, store) {
    const { follower, values, options, report } = this.#parts;
    follower.use(key);
    const begunAt = performance.now();
    const from = await within("the cluster", this.#versionInOrder(key), options.softTimeoutMs).catch(() => undefined);
    const isUnanswered = this.#own.unanswered(key);
    await store();
    let isKept = false;
    const keep = async (/** @type {FencedWrite} */ fenced, /** @type {string} */ from) => {
      isKept = (await fenced.setVersion(from, text, ttlMs)).isWritten;
      if (isKept) return;
      const there = await fenced.inspect();
      if (!this.#own.isStep(key, from, there.version, begunAt) && !isUnanswered(there.text)) return;
      isKept = (await fenced.setVersion(there.version, text, ttlMs)).isWritten;
    };
    const start = this.#startOf(key);
    const write = { later: REMOVAL, sentText: text, isWritten: () => isKept };
    const sent = from && (await this.#write(key, { ...write, kind: "keep", finish: (fenced) => keep(fenced, from) }).catch((error) => {
      if (isRefused(error) && !(error instanceof MisdirectedError)) report(error, "a value was not cached");
    }));
    if (isKept) values.stored(key, text, ttlMs, start);
    if (sent && (isKept || sent === "later")) return sent;
    return this.delete(key).catch((cause) => {
      throw new Error(`the source has the value of ${key}, the cluster perhaps an old one`, { cause });
    });
  }

  /**
   * Stores a loaded value if the key still has this version, and says whether it had. `also` is done in any case.
   * @param {string} key @param {string} version @param {string} text @param {number} ttlMs @param {import("./fence.js").Words[]} also
   */
  async storeLoaded(key, version, text, ttlMs, ...also) {
    const { remote, options } = this.#parts;
    const fenced = new FencedWrite(remote, key, performance.now() + options.hardTimeoutMs, this.#own.loadObserver(key, text, remote.logAt(key)));
    const start = this.#startOf(key);
    const { isWritten } = await fenced.setTogether(version, text, ttlMs, also);
    if (isWritten) this.#parts.values.stored(key, text, ttlMs, start);
    return isWritten;
  }

  /**
   * Runs a script that gives a key a value, or else answers 0. It is never deferred, so it is fenced by a version, with which it can be
   * repeated after a lost connection.
   * @param {string} key @param {{ text: string, ttlMs: number }} value @param {Parameters<FencedWrite["evaluate"]>} script
   */
  evaluate(key, value, ...script) {
    const { remote, follower, order, options, accept } = this.#parts;
    follower.use(key);
    const send = () => {
      const fenced = new FencedWrite(remote, key, performance.now() + options.hardTimeoutMs);
      return order.hold(key, this.#turns.take(key, "script", () => fenced.evaluate(...script)));
    };
    const writing = order.start(key, () => this.#track(key, value, send, (answer) => (Number(answer) ? "now" : undefined)), true);
    accept(writing);
    return writing;
  }

  /** A SELECT has entered the connection. The writes under way send nothing more, and later reads do not get their values. */
  leaveDatabase() {
    for (const key of this.pending.keys()) this.#successors.follow(key);
  }

  /** The key's version after all writes that were called so far, and before all later ones. @param {string} key */
  #versionInOrder(key) {
    const { remote, order } = this.#parts;
    const ask = () => remote.send(key, (client) => versionOf(client, key), { isRead: true });
    return order.start(key, () => {
      if (this.#turns.count(key) === 0 && !order.isApart) return ask();
      const earlier = this.pending.get(key);
      if (earlier) earlier.timed = undefined; // the next write must not follow it past this read
      return order.hold(key, this.#turns.take(key, "wait", ask));
    });
  }

  /** @param {string} key @param {{ text: string | null, ttlMs: number, stamp: Stamp }} later */
  #writeNewest(key, later) {
    const { remote } = this.#parts;
    const newest = /** @type {Newest} */ (this.#parts.newest);
    const write = { ...later, version: "any" };
    /** @type {Write["finish"]} */
    const finish = async (fenced, first) => {
      if (!first && (!newest.knowsClock || remote.client.status !== "ready")) await newest.readClock(fenced, key);
      const outcome = await newest.write(fenced, key, later.stamp, write, first?.reply);
      if (later.text === null) remote.send(key, (client) => remote.endLease(client, key)).catch(() => {}); // or it expires
      return outcome;
    };
    const scripted = newest.knowsClock ? timedScript(...newest.script(key, later.stamp, write)) : undefined;
    return this.#write(key, { kind: "replace", later, scripted, finish });
  }

  /** @param {string} key @param {Write} write @returns {Promise<Sent>} */
  #write(key, write) {
    const { follower, order, accept } = this.#parts;
    follower.use(key);
    const isByKey = write.kind === "keep" || performance.now() - this.#untimedSince > MAX_STRICT_MS;
    const writing = order.start(key, () => this.#start(key, write, isByKey), isByKey);
    accept(writing);
    return writing;
  }

  /** @param {string} key @param {Write} write @param {boolean} isByKey */
  #start(key, write, isByKey) {
    const { order } = this.#parts;
    const earlier = this.pending.get(key);
    const timing = this.#timing(key, write, earlier);
    // Another cache of the client may ask at once, before `writing` is there.
    const replaced = () => Promise.resolve().then(() => writing).then((sent) => sent === "now", () => false);
    let hasText = write.kind === "replace";
    if (hasText) {
      this.#untimedSince = timing ? Infinity : Math.min(this.#untimedSince, performance.now());
      order.announce(this.#watcher, { keys: [key], isOfAllKeys: false, isRemoval: write.later.text === null, replaced });
    }
    if (timing && earlier) {
      earlier.isSuperseded = true;
      this.#successors.follow(key, replaced);
    }
    /** @param {Pending} pending */
    const attempt = (pending) => this.#attempt(key, write, pending.place, async (intent) => {
      if ((await this.#send(key, write, { intent, pending, timing })) === "older") hasText = false;
    });
    const writing = this.#track(key, write.later, attempt, (sent) => (hasText || sent === "later" ? sent : undefined));
    return timing && !order.isApart ? writing : order.hold(key, writing, isByKey);
  }

  /** @typedef {{ log: import("./l1.js").Log, time: number, passesMs: number, socket: object }} Timing */

  /**
   * What a deadline needs, if a write can leave with one now. Behind an unfinished write it can only on the same socket.
   * @param {string} key @param {Write} write @param {Pending | undefined} earlier @returns {Timing | undefined}
   */
  #timing(key, { kind, scripted }, earlier) {
    const { remote, follower, options } = this.#parts;
    const log = follower.logAt(key);
    const passesMs = passesFor(options.hardTimeoutMs, this.pending.size);
    const socket = remote.socketOf(key);
    if (kind === "keep" || !log || !socket || passesMs <= 0) return undefined;
    this.#clocks.refresh(log, key, performance.now());
    const unfinished = this.#turns.count(key);
    if (unfinished >= MAX_IN_FLIGHT || (unfinished > 0 && earlier?.timed?.socket !== socket)) return undefined;
    const time = this.#clocks.earliest(log, performance.now());
    return time === undefined || !scripted ? undefined : { log, time, passesMs, socket };
  }

  /** @param {string} key @param {Write} write @param {{ intent: Intent, pending: Pending, timing: Timing | undefined }} started */
  #send(key, { kind, sentText, scripted, finish }, { intent, pending, timing }) {
    const { remote, options, closed } = this.#parts;
    const until = intent.since + options.hardTimeoutMs;
    const fenced = new FencedWrite(remote, key, until, this.#own.observer(key, intent, sentText ?? intent.text));
    fenced.isFollowed = pending.place.isFollowed;
    fenced.isSuperseded = () => Boolean(pending.isSuperseded);
    if (!timing || !scripted) return this.#turns.take(key, kind, () => finish(fenced));
    const timed = (pending.timed = new TimedWrite(key, fenced, scripted, timing));
    const goesOn = () => !closed.aborted && performance.now() < until;
    // A kind of its own, because a request that has left shares no other's outcome.
    return this.#turns.take(key, timed, async () => finish(fenced, await timed.outcome(timing.log, intent.index, goesOn)));
  }

  /** @param {string} key */
  #startOf(key) {
    const log = this.#parts.follower.logAt(key);
    return { log, index: log?.index ?? 0, at: performance.now() };
  }

  /**
   * Starts a write. Reads from now on give its value or something newer, also if it isn't known whether it took place.
   * @template T @param {string} key @param {{ text: string | null, ttlMs: number }} value @param {(pending: Pending) => Promise<T>} send
   * @param {(result: T) => "now" | "later" | undefined} outcomeOf
   */
  #track(key, { text, ttlMs }, send, outcomeOf) {
    const { values, written } = this.#parts;
    const { log, index, at } = this.#startOf(key);
    const pending = /** @type {Pending} */ ({ log, index, at, text, place: this.#successors.begin(key) });
    written(key);
    const writing = send(pending);
    const end = (/** @type {"now" | "later" | undefined} */ outcome) => {
      pending.place.end();
      written(key);
      if (this.pending.get(key) !== pending) return outcome;
      this.pending.delete(key);
      if (outcome === "now" && text !== null && !pending.place.isFollowed()) values.stored(key, text, ttlMs, pending);
      return outcome;
    };
    pending.outcome = writing.then((result) => end(outcomeOf(result)), () => end(undefined));
    this.pending.set(key, pending);
    return writing;
  }

  /**
   * If a write fails the key is written later: with a text, or without one it is removed.
   * @param {string} key @param {Write} write @param {Place} place @param {(intent: Intent) => Promise<void>} send @returns {Promise<Sent>}
   */
  async #attempt(key, { later: { text, ttlMs, stamp }, isWritten = () => true }, place, send) {
    const { remote, follower, database, recovery, options, closing } = this.#parts;
    const { selected } = database;
    const [now, slot] = [performance.now(), slotOf(key)];
    const log = follower.logAt(key, slot);
    // Without a log a deferred value could only be given up, and each write takes two round trips.
    if (!log && options.maxIntents > 0) follower.want(key, slot);
    const intent = Object.assign(recovery.intend(key, text, now + ttlMs, log, now), { stamp });
    try {
      if (intent.sent.isLate || (log && !closing.aborted && !log.breaker.admits(now))) throw new Error("the cluster doesn't answer");
      intent.sent.count++;
      await send(intent).finally(() => intent.sent.count--);
      if (isWritten()) recovery.end(key, intent);
      return "now";
    } catch (error) {
      const leftMs = Math.max(now + options.hardTimeoutMs - performance.now(), 0);
      // A request with an unknown outcome may have landed after its successor, on a connection that was given up.
      if (error instanceof UnsentError && place.isFollowed() && (await within("the cluster", place.isReplaced(), leftMs).catch(() => false))) {
        recovery.end(key, intent);
        return "now";
      }
      // Deferred, it would be made in the other database.
      if (database.selected !== selected) {
        recovery.end(key, intent, "dropped");
        throw error;
      }
      const hasEnded = closing.aborted || remote.client.status === "end"; // there is no later
      const isFinal = isRefused(error) || hasEnded;
      if (isFinal) recovery.refuse(key, intent);
      const isLater = !isFinal && recovery.wait(key, intent);
      this.#replay.start();
      if (isLater) return "later";
      throw error;
    }
  }

  /** A new TTL does nothing to a value that has expired, which stays as the last one. @param {Change} change @param {string} key */
  #forget({ keepsValue }, key) {
    const { l1, written } = this.#parts;
    if (!keepsValue || l1.peek(key, performance.now())) written(key);
  }

  /** The client's own command, or another cache's write, has entered the connection. @param {Change} change @param {string} key */
  #yieldTo(change, key) {
    const { replaced, isRemoval } = change;
    const { recovery } = this.#parts;
    this.#forget(change, key);
    this.#successors.follow(key, replaced);
    const intent = recovery.overtake(key);
    if (!intent || isRemoval) return;
    // The replay would remove the new value.
    replaced?.().then((isReplaced) => {
      if (isReplaced && intent.isWaiting && recovery.holds(key, intent)) recovery.end(key, intent, "overtaken");
    });
  }
}
