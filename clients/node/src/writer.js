// Sends writes. What can't be written is remembered (recovery.js) and written when the cluster is back.
import { setTimeout as sleep } from "node:timers/promises";
import { isRefused } from "./errors.js";
import { nameOf, slotOf } from "./keys.js";
import { readAt, transact } from "./position.js";

/** @import { Breaker } from "./breaker.js" */
/** @import { Intent, Recovery } from "./recovery.js" */
/** @import { Newest, Stamp } from "./newest.js" */

/** While something waits to be written, that is looked at so often, and so many are written at once. */
const LOOKS_MS = 100;
const AT_ONCE = 64;

/** @typedef {"recovered" | "overtaken" | "dropped"} How */

/**
 * `written` sees to it that nothing older than a write is read in this process; `defers`: whether writes are remembered at all.
 * @typedef {{ remote: import("./remote.js").Remote, follower: import("./follower.js").Follower, recovery: Recovery, newest?: Newest,
 *   defers: boolean, closed: AbortSignal, written(key: string): void, report: import("./errors.js").Report }} Parts
 */

export class Writer {
  #parts;
  #isReplaying = false;
  /** Keys of writes that nobody waits for any more, but that the client may still send. @type {Map<string, Promise<unknown>>} */
  #late = new Map();

  /** @param {Parts} parts */
  constructor(parts) {
    this.#parts = parts;
  }

  /** @param {string} key @param {string} text @param {number} ttlMs */
  set(key, text, ttlMs) {
    const { remote, newest } = this.#parts;
    // To the script, a time to live of 0 means a removal; SET refuses it.
    const stamp = ttlMs > 0 ? newest?.stamp(key, performance.now()) : undefined;
    if (stamp) return this.#writeNewest(key, { text, ttlMs, stamp });
    // With its option repeated a SET is never an early fill: recovery counts on every acknowledged write being in the log.
    const lifetime = /** @type {["PX", number]} */ (["PX", ttlMs].concat("PX", ttlMs));
    return this.write(key, () => remote.client.set(nameOf(key), text, ...lifetime), { text, ttlMs });
  }

  /** Ends the key's lease too: nobody is to wait for a load that can't be kept. @param {string} key */
  delete(key) {
    const { remote, newest } = this.#parts;
    const stamp = newest?.stamp(key, performance.now());
    if (stamp) return this.#writeNewest(key, { text: null, ttlMs: Infinity, stamp });
    return this.write(key, () => remote.withLease(key, (lease) => remote.client.del(nameOf(key), nameOf(lease))));
  }

  /** @param {string} key @param {{ text: string | null, ttlMs: number, stamp: Stamp }} later */
  #writeNewest(key, later) {
    const { remote } = this.#parts;
    const newest = /** @type {Newest} */ (this.#parts.newest);
    // A first attempt replaces what other clients have written, which is right only while its caller waits. ioredis sends a command again
    // after a reconnect and cannot cancel it, but reads a Buffer anew each time. To the script, any other word means `none`.
    const version = Buffer.from("any");
    const send = async (/** @type {Intent} */ intent) => {
      if (!newest.knowsClock || remote.client.status !== "ready") await newest.readClock(key);
      if (intent.isWaiting) return null;
      const outcome = await newest.write(key, later.stamp, { ...later, version });
      if (later.text === null) remote.client.del(nameOf(remote.leaseOf(key))).catch(() => {}); // or it expires
      return outcome === "older" ? null : outcome;
    };
    return this.write(key, send, later).finally(() => version.fill("-"));
  }

  /**
   * Sends a write, whose reply is null if it has changed nothing. If that fails the key is written later: with a text, or without one it
   * is removed. Reads from now on give this or something newer, also if it isn't known whether the write took place.
   * @param {string} key @param {(intent: Intent) => Promise<unknown>} send
   * @param {{ text: string | null, ttlMs: number, stamp?: Stamp }} later @returns {Promise<"now" | "later">}
   */
  async write(key, send, { text, ttlMs, stamp } = { text: null, ttlMs: Infinity }) {
    const { remote, follower, recovery, defers, closed, written } = this.#parts;
    const [now, slot] = [performance.now(), slotOf(key)];
    const log = follower.logAt(key, slot);
    // Without a log a deferred value could only be given up.
    if (!log && text !== null && defers) follower.want(slot);
    const intent = Object.assign(recovery.intend(key, text, now + ttlMs, log, now), { stamp });
    try {
      if (intent.sent.isLate || (log && !log.breaker.admits(now))) throw new Error("the cluster doesn't answer");
      const writing = send(intent);
      // The client may still send what nobody waits for any more.
      intent.sent.count++;
      this.#noteOutcome(intent, writing).then(() => intent.sent.count--);
      await remote.ask(writing, log?.breaker);
      recovery.end(key, intent);
      return "now";
    } catch (error) {
      const hasEnded = closed.aborted || remote.client.status === "end"; // there is no later
      const isFinal = isRefused(error) || hasEnded;
      if (isFinal) recovery.refuse(key, intent);
      const isLater = !isFinal && recovery.wait(key, intent);
      this.#replay();
      if (isLater) return "later";
      throw error;
    } finally {
      written(key);
    }
  }

  /**
   * Notes what becomes of a write that was just handed to the client, whether or not anybody still waits for it then.
   * @param {Intent} intent @param {Promise<unknown>} writing Gives null if nothing was changed.
   */
  #noteOutcome(intent, writing) {
    const { remote, recovery } = this.#parts;
    const canLeave = remote.client.status === "ready" || remote.client.options.enableOfflineQueue;
    return writing.then(
      (reply) => reply !== null && recovery.acknowledged(intent),
      (error) => canLeave && !isRefused(error) && recovery.uncertain(intent),
    );
  }

  /**
   * Sends a write that isn't tried again from here. Not behind one of the same key that may still arrive: that would be the last word.
   * @param {string} key @param {() => Promise<unknown>} send
   */
  async writeOnce(key, send) {
    const { remote, follower, written } = this.#parts;
    if (this.#late.has(key)) throw new Error(`an earlier write of ${key} has not been answered yet`);
    const breaker = follower.logAt(key)?.breaker ?? remote.breaker;
    if (!breaker.admits(performance.now())) throw new Error("the cluster doesn't answer: nothing was written");
    const writing = send();
    try {
      return await remote.ask(writing, breaker);
    } catch (error) {
      const late = Promise.allSettled([writing, this.#late.get(key)]);
      this.#late.set(key, late);
      late.then(() => this.#late.get(key) === late && this.#late.delete(key));
      throw error;
    } finally {
      written(key);
    }
  }

  /** Writes what is left, until nothing is. */
  async #replay() {
    const { recovery, closed, report } = this.#parts;
    if (this.#isReplaying) return;
    this.#isReplaying = true;
    while (recovery.size && !closed.aborted) {
      await sleep(LOOKS_MS);
      const due = recovery.due(performance.now(), AT_ONCE);
      const settling = due.map(([key, intent]) => this.#settle(key, intent).catch((error) => {
        if (!isRefused(error)) return; // it is tried again
        recovery.end(key, intent, "dropped");
        report(error, "a deferred write was given up");
      }));
      await Promise.all(settling);
    }
    this.#isReplaying = false;
  }

  /** @param {string} key @param {Intent} intent */
  async #settle(key, intent) {
    const { remote, follower, recovery, written } = this.#parts;
    const now = performance.now();
    const breaker = intent.log?.breaker ?? remote.breaker;
    if (!breaker.admits(now)) return;
    // What arrives after the version was read would be an own write that explains a change which the log has not told of yet.
    const isInFlight = intent.sent.count > 0;
    const { history, index, replies } = await remote.ask(readAt(remote.client, slotOf(key), ["call", "version", nameOf(key)]), breaker);
    const [[version], log] = [replies, follower.logOf(history, key)];
    const verdict = intent.stamp ? recovery.judgeChanges(intent, log, index) : recovery.judge(intent, log, index, now);
    // Meanwhile something newer may have been written.
    if (isInFlight || verdict === "wait" || !recovery.holds(key, intent)) return;
    const decided = { verdict, version, breaker };
    const how = await (intent.stamp ? this.#carryOutNewest(key, intent, decided) : this.#carryOut(key, intent, decided));
    if (!how) return; // changed after all: the log will say so
    recovery.end(key, intent, how);
    written(key);
  }

  /** @typedef {{ verdict: "delete" | "write" | "yield", version: string, breaker: Breaker }} Decided */

  /**
   * Does what was decided, and says what has become of the intent; undefined: nothing, since the key has another version by now. Each
   * command asks for that itself: it may arrive when nobody waits for it any more.
   * @param {string} key @param {Intent} intent @param {Decided} decided @returns {Promise<How | undefined>}
   */
  async #carryOut(key, intent, { verdict, version, breaker }) {
    const { remote, recovery, report } = this.#parts;
    const [name, { text, until }] = [nameOf(key), intent];
    /** @param {(string | number | Buffer)[][]} what */
    const ask = (...what) => remote.ask(transact(remote.client, ["exists", name], ...what), breaker);
    /** @type {How} */
    let how = text === null ? "recovered" : "overtaken";
    if (verdict === "yield") {
      const [, there, present] = await ask(["get", name], ["call", "version", name]);
      if (there === text && present === version && recovery.mayHaveArrived(intent)) return "overtaken";
      if (recovery.isOwn(intent, there)) verdict = "write";
    }
    if (verdict === "write") {
      const set = ["set", name, text ?? "", "PX", timeLeft(until), "IFVERSION", version];
      const writing = transact(remote.client, ["exists", name], set).then(([, reply]) => reply);
      this.#noteOutcome(intent, writing);
      const written = await remote.ask(writing, breaker).catch((error) => {
        if (!isRefused(error)) throw error;
        report(error, "a deferred write was refused, so its key is removed");
      });
      if (written !== undefined) return written === null ? undefined : "recovered";
      how = "dropped"; // what is there is older, and would stay
    }
    const [, , isThere] = await ask(["call", "delex", name, "IFVERSION", version], ["exists", name]);
    return Number(isThere) ? undefined : how;
  }

  /** The same where the script decides. @param {string} key @param {Intent} intent @param {Decided} decided @returns {Promise<How | undefined>} */
  async #carryOutNewest(key, intent, decided) {
    const { remote, report } = this.#parts;
    const [newest, stamp] = /** @type {[Newest, Stamp]} */ ([this.#parts.newest, intent.stamp]);
    const text = performance.now() < intent.until ? intent.text : null;
    const write = { text, ttlMs: timeLeft(intent.until), version: decided.verdict === "write" ? decided.version : "none" };
    try {
      await remote.ask(newest.readClock(key), decided.breaker);
      const outcome = await remote.ask(newest.write(key, stamp, write), decided.breaker);
      return outcome === "written" || (outcome === "removed" && intent.text === null) ? "recovered" : "overtaken";
    } catch (error) {
      if (!isRefused(error)) throw error;
      report(error, "a deferred write was refused, so its key is removed");
      return (await this.#carryOut(key, intent, { ...decided, verdict: "delete" })) && "dropped";
    }
  }
}

/** @param {number} until */
const timeLeft = (until) => Math.max(Math.ceil(until - performance.now()), 1);
