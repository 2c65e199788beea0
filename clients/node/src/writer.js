// Sends writes, in the order of their calls (order.js), one at a time per key (turns.js) and fenced (fence.js).
// What can't be written is remembered (recovery.js) and written when the cluster is back.
import { setTimeout as sleep } from "node:timers/promises";
import { MisdirectedError, isRefused } from "./errors.js";
import { FencedWrite, versionOf } from "./fence.js";
import { nameOf, slotOf } from "./keys.js";
import { OwnWrites } from "./own_writes.js";
import { readAt } from "./position.js";
import { ShardClocks } from "./shard_clocks.js";
import { Turns } from "./turns.js";
import { within } from "./within.js";

/** @import { Intent, Recovery } from "./recovery.js" */
/** @import { Newest, Stamp } from "./newest.js" */

/** While something waits to be written, that is looked at so often, and so many are written at once. */
const LOOKS_MS = 100;
const AT_ONCE = 64;
/** The same while the cache closes. */
const CLOSING_LOOKS_MS = 10;
const CLOSING_AT_ONCE = 1_000;
/** A write that waits for its log looks so often. */
const POLL_MS = 10;
const REMOVAL = { text: null, ttlMs: Infinity };

/** @typedef {"recovered" | "overtaken" | "dropped"} How */

/**
 * A write that has started. Its `outcome` is undefined unless the key has, or is to get, this `text`.
 * @typedef {import("./written_values.js").Start & { text: string | null, outcome: Promise<"now" | "later" | undefined> }} Pending
 */

/**
 * `written` sees to it that nothing older than a write is read in this process.
 * @typedef {{ remote: import("./remote.js").Remote, follower: import("./follower.js").Follower, recovery: Recovery, newest?: Newest,
 *   options: { maxIntents: number, softTimeoutMs: number, hardTimeoutMs: number },
 *   order: import("./order.js").Order, values: import("./written_values.js").WrittenValues,
 *   closing: AbortSignal, closed: AbortSignal, written(key: string): void, report: import("./errors.js").Report }} Parts
 */

export class Writer {
  #parts;
  #isReplaying = false;
  #turns = new Turns();
  #own;
  #clocks;
  /** The last write of each key that is being written. @type {Map<string, Pending>} */
  pending = new Map();

  /** @param {Parts} parts */
  constructor(parts) {
    this.#parts = parts;
    this.#own = new OwnWrites(parts.recovery);
    this.#clocks = new ShardClocks(parts.remote);
  }

  /** @param {string} key @param {string} text @param {number} ttlMs */
  set(key, text, ttlMs) {
    // To the script, a time to live of 0 means a removal; SET refuses it.
    const stamp = ttlMs > 0 ? this.#parts.newest?.stamp(key, performance.now()) : undefined;
    if (stamp) return this.#writeNewest(key, { text, ttlMs, stamp });
    return this.#write(key, "replace", (intent) => this.#timed(key, intent).set(text, ttlMs), { text, ttlMs });
  }

  /** Ends the key's lease too: nobody is to wait for a load that can't be kept. @param {string} key */
  delete(key) {
    const stamp = this.#parts.newest?.stamp(key, performance.now());
    if (stamp) return this.#writeNewest(key, { text: null, ttlMs: Infinity, stamp });
    return this.#write(key, "replace", (intent) => this.#timed(key, intent).delete());
  }

  /**
   * Has `store` write to the source. Then it keeps the value if only this process's earlier writes have changed the key meanwhile, and
   * otherwise removes the key.
   * @param {string} key @param {string} text @param {number} ttlMs @param {() => Promise<unknown>} store
   */
  async writeThrough(key, text, ttlMs, store) {
    const { remote, order, options, report } = this.#parts;
    const begunAt = performance.now();
    const earlier = order.write(key, () => this.#turns.take(key, "wait", async () => {}));
    const asking = earlier.then(() => remote.send(key, (client) => versionOf(client, key), { isRead: true }));
    const from = await within("the cluster", asking, options.softTimeoutMs).catch(() => undefined);
    const isUnanswered = this.#own.unanswered(key);
    await store();
    let isKept = false;
    const keep = async (/** @type {Intent} */ intent, /** @type {string} */ from) => {
      const fenced = this.#fenced(key, intent, text);
      isKept = (await fenced.setVersion(from, text, ttlMs)).isWritten;
      if (isKept) return;
      const there = await fenced.inspect();
      if (!this.#own.isStep(key, from, there.version, begunAt) && !isUnanswered(there.text)) return;
      isKept = (await fenced.setVersion(there.version, text, ttlMs)).isWritten;
    };
    const start = this.#startOf(key);
    const sent = from && (await this.#write(key, "keep", (intent) => keep(intent, from), REMOVAL, () => isKept).catch((error) => {
      if (isRefused(error) && !(error instanceof MisdirectedError)) report(error, "a value was not cached");
    }));
    if (isKept) this.#parts.values.stored(key, text, ttlMs, start);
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
    const { remote, order, options } = this.#parts;
    const send = () => {
      const fenced = new FencedWrite(remote, key, performance.now() + options.hardTimeoutMs);
      return order.holdLane(key, this.#turns.take(key, "script", () => fenced.evaluate(...script)));
    };
    return order.write(key, () => this.#track(key, value, send, (answer) => (Number(answer) ? "now" : undefined)));
  }

  /** @param {string} key */
  #startOf(key) {
    const log = this.#parts.follower.logAt(key);
    return { log, index: log?.index ?? 0, at: performance.now() };
  }

  /**
   * Starts a write. Reads from now on give its value or something newer, also if it isn't known whether it took place.
   * @template T @param {string} key @param {{ text: string | null, ttlMs: number }} value @param {() => Promise<T>} send
   * @param {(result: T) => "now" | "later" | undefined} outcomeOf
   */
  #track(key, { text, ttlMs }, send, outcomeOf) {
    const { values, written } = this.#parts;
    const start = this.#startOf(key);
    written(key);
    const writing = send();
    const end = (/** @type {"now" | "later" | undefined} */ outcome) => {
      written(key);
      if (this.pending.get(key) !== pending) return outcome;
      this.pending.delete(key);
      if (outcome === "now" && text !== null) values.stored(key, text, ttlMs, start);
      return outcome;
    };
    /** @type {Pending} */
    const pending = { ...start, text, outcome: writing.then((result) => end(outcomeOf(result)), () => end(undefined)) };
    this.pending.set(key, pending);
    return writing;
  }

  /** The time for a deadline. A request that waits for a connection would miss it. @param {import("./l1.js").Log | undefined} log */
  #timeAt(log) {
    const isUsable = log && log.verifiedAt > -Infinity && this.#parts.remote.client.status === "ready";
    return isUsable ? this.#clocks.earliest(log, performance.now()) : undefined;
  }

  /** The requests of a first attempt, which takes one round trip if the shard's clock is known. @param {string} key @param {Intent} intent */
  #timed(key, intent) {
    const fenced = this.#fenced(key, intent);
    const { log } = intent;
    if (!log) return fenced;
    this.#clocks.refresh(log, key, performance.now());
    const time = this.#timeAt(log);
    if (time !== undefined) fenced.timing = { time, unchanged: () => this.#isUnchanged(key, intent, log, fenced) };
    return fenced;
  }

  /**
   * Whether the log shows that no request of an intent has landed. It asks by a write, which is ordered behind one that a leader has taken
   * and not yet committed.
   * @param {string} key @param {Intent} intent @param {import("./l1.js").Log} log @param {FencedWrite} fenced
   */
  async #isUnchanged(key, intent, log, fenced) {
    const { options, recovery, closed } = this.#parts;
    await fenced.awaitEarlier();
    const now = performance.now();
    const goesOn = () => !closed.aborted && performance.now() < intent.since + options.hardTimeoutMs;
    while (log.verifiedAt < now && goesOn()) await sleep(POLL_MS);
    if (log.verifiedAt < now || log.newestChange(key, slotOf(key)) > intent.index) return false;
    recovery.answered(intent, intent.text);
    return true;
  }

  /** @param {string} key @param {Intent} intent @param {string | null} text What is written. */
  #fenced(key, intent, text = intent.text) {
    const { remote, options } = this.#parts;
    const since = intent.isWaiting ? performance.now() : intent.since;
    return new FencedWrite(remote, key, since + options.hardTimeoutMs, this.#own.observer(key, intent, text));
  }

  /** @param {string} key @param {{ text: string | null, ttlMs: number, stamp: Stamp }} later */
  #writeNewest(key, later) {
    const { remote } = this.#parts;
    const newest = /** @type {Newest} */ (this.#parts.newest);
    const send = async (/** @type {Intent} */ intent) => {
      const fenced = this.#timed(key, intent);
      if (!newest.knowsClock || remote.client.status !== "ready") await newest.readClock(fenced, key);
      const outcome = await newest.write(fenced, key, later.stamp, { ...later, version: "any" });
      if (later.text === null) remote.send(key, (client) => client.del(nameOf(remote.leaseOf(key)))).catch(() => {}); // or it expires
      return outcome;
    };
    return this.#write(key, "replace", send, later);
  }

  /**
   * Sends a write in its turn. If that fails the key is written later: with a text, or without one it is removed.
   * @param {string} key @param {"replace" | "keep"} kind @param {(intent: Intent) => Promise<unknown>} send
   * @param {{ text: string | null, ttlMs: number, stamp?: Stamp }} later
   * @param {() => boolean} isWritten If not, the intent stays to hide older values, and the caller must write the key again.
   * @returns {Promise<"now" | "later">}
   */
  #write(key, kind, send, later = REMOVAL, isWritten = () => true) {
    const { order, follower } = this.#parts;
    let hasText = kind === "replace";
    const sendInTurn = async (/** @type {Intent} */ intent) => {
      if ((await this.#turns.take(key, kind, () => send(intent))) === "older") hasText = false;
      return isWritten();
    };
    return order.write(key, () => {
      const leavesAtOnce = !this.#turns.isTaken(key) && (kind === "keep" || this.#timeAt(follower.logAt(key)) !== undefined);
      const attempt = () => this.#attempt(key, later, sendInTurn);
      const writing = this.#track(key, later, attempt, (sent) => (hasText || sent === "later" ? sent : undefined));
      return leavesAtOnce ? writing : order.holdLane(key, writing);
    });
  }

  /**
   * @param {string} key @param {{ text: string | null, ttlMs: number, stamp?: Stamp }} later
   * @param {(intent: Intent) => Promise<boolean>} send Says whether the intent is done. @returns {Promise<"now" | "later">}
   */
  async #attempt(key, { text, ttlMs, stamp }, send) {
    const { remote, follower, recovery, options, closing } = this.#parts;
    const [now, slot] = [performance.now(), slotOf(key)];
    const log = follower.logAt(key, slot);
    // Without a log a deferred value could only be given up, and each write takes two round trips.
    if (!log && options.maxIntents > 0) follower.want(slot);
    const intent = Object.assign(recovery.intend(key, text, now + ttlMs, log, now), { stamp });
    try {
      if (intent.sent.isLate || (log && !closing.aborted && !log.breaker.admits(now))) throw new Error("the cluster doesn't answer");
      intent.sent.count++;
      if (await send(intent).finally(() => intent.sent.count--)) recovery.end(key, intent);
      return "now";
    } catch (error) {
      const hasEnded = closing.aborted || remote.client.status === "end"; // there is no later
      const isFinal = isRefused(error) || hasEnded;
      if (isFinal) recovery.refuse(key, intent);
      const isLater = !isFinal && recovery.wait(key, intent);
      this.#replay();
      if (isLater) return "later";
      throw error;
    }
  }

  /** A deferred write must not undo a later command of the same client. @param {import("./client_commands.js").ClientCommand} command */
  #watch = (command) => {
    const { recovery, written } = this.#parts;
    for (const key of command.keys) {
      const intent = recovery.deferred(key);
      if (!intent) continue;
      command.hasReplaced().then((hasReplaced) => {
        if (!hasReplaced || !recovery.holds(key, intent)) return;
        recovery.end(key, intent, "overtaken");
        written(key);
      });
    }
  };

  /** Writes what is left, until nothing is. */
  async #replay() {
    const { recovery, order, closing, closed, report } = this.#parts;
    if (this.#isReplaying) return;
    this.#isReplaying = true;
    order.watchers.add(this.#watch);
    while (recovery.size && !closed.aborted) {
      await sleep(closing.aborted ? CLOSING_LOOKS_MS : LOOKS_MS);
      const due = recovery.due(performance.now(), closing.aborted ? CLOSING_AT_ONCE : AT_ONCE);
      const settling = due.map(([key, intent]) => this.#settle(key, intent).catch((error) => {
        if (!isRefused(error)) return; // it is tried again
        recovery.end(key, intent, "dropped");
        report(error, "a deferred write was given up");
      }));
      await Promise.all(settling);
    }
    recovery.giveUpAll("the cache was closed");
    order.watchers.delete(this.#watch);
    this.#isReplaying = false;
  }

  /** @param {string} key @param {Intent} intent */
  async #settle(key, intent) {
    const { remote, follower, recovery, values, closing, written } = this.#parts;
    const now = performance.now();
    if (!closing.aborted && !remote.breakerOf(key).admits(now)) return;
    // What arrives after the version was read would be an own write that explains a change which the log has not told of yet.
    const isInFlight = intent.sent.count > 0;
    const fenced = this.#fenced(key, intent);
    const { history, index, replies } = await fenced.read((client) => readAt(client, slotOf(key), ["call", "version", nameOf(key)]));
    const [[version], log] = [replies, follower.logOf(history, key)];
    let verdict = intent.stamp ? recovery.judgeChanges(intent, log, index) : recovery.judge(intent, log, index, now);
    if (intent.text !== null && now < intent.until && this.#own.isUnchanged(key, version)) verdict = "write";
    if (isInFlight || verdict === "wait") return;
    /** @type {How | undefined} */
    let how;
    if (verdict === "yield") {
      const there = await fenced.inspect().catch((error) => (isRefused(error) ? { text: null, version } : Promise.reject(error)));
      if (there.text !== null && there.version !== version) return;
      if (this.#own.unanswered(key)(there.text)) verdict = "write";
      else if (!intent.stamp && there.text === intent.text && recovery.mayHaveArrived(intent)) how = "overtaken";
    }
    // Meanwhile something newer may have been written.
    if (!recovery.holds(key, intent)) return;
    how ??= await (intent.stamp ? this.#carryOutNewest(key, intent, { verdict, version }) : this.#carryOut(key, intent, { verdict, version }));
    if (!how) return; // changed after all: the log will say so
    recovery.end(key, intent, how);
    written(key);
    if (intent.text !== null) values.doubt(key);
  }

  /** @typedef {{ verdict: "delete" | "write" | "yield", version: string }} Decided */

  /**
   * Does what was decided, and says what has become of the intent; undefined: nothing, since the key has another version by now.
   * @param {string} key @param {Intent} intent @param {Decided} decided @returns {Promise<How | undefined>}
   */
  async #carryOut(key, intent, { verdict, version }) {
    const { text, until } = intent;
    /** @type {How} */
    let how = text === null ? "recovered" : "overtaken";
    if (verdict === "write") {
      const outcome = await this.#fenced(key, intent).setVersion(version, text ?? "", timeLeft(until)).catch((error) => {
        if (!isRefused(error)) throw error;
        this.#parts.report(error, "a deferred write was refused, so its key is removed");
      });
      if (outcome) return outcome.isWritten ? "recovered" : undefined;
      how = "dropped"; // what is there is older, and would stay
    }
    return (await this.#fenced(key, intent, null).deleteVersion(version)) ? how : undefined;
  }

  /** The same where the script decides. @param {string} key @param {Intent} intent @param {Decided} decided @returns {Promise<How | undefined>} */
  async #carryOutNewest(key, intent, decided) {
    const [newest, stamp] = /** @type {[Newest, Stamp]} */ ([this.#parts.newest, intent.stamp]);
    const text = performance.now() < intent.until ? intent.text : null;
    const write = { text, ttlMs: timeLeft(intent.until), version: decided.verdict === "write" ? decided.version : "none" };
    const fenced = this.#fenced(key, intent, text);
    try {
      await newest.readClock(fenced, key);
      const outcome = await newest.write(fenced, key, stamp, write);
      return outcome === "written" || (outcome === "removed" && intent.text === null) ? "recovered" : "overtaken";
    } catch (error) {
      if (!isRefused(error)) throw error;
      this.#parts.report(error, "a deferred write was refused, so its key is removed");
      return (await this.#carryOut(key, intent, { ...decided, verdict: "delete" })) && "dropped";
    }
  }
}

/** @param {number} until */
const timeLeft = (until) => Math.max(Math.ceil(until - performance.now()), 1);
