// Sends writes, in order per key (turns.js) and fenced (fence.js).
// What can't be written is remembered (recovery.js) and written when the cluster is back.
import { setTimeout as sleep } from "node:timers/promises";
import { MisdirectedError, isRefused } from "./errors.js";
import { FencedWrite, versionOf } from "./fence.js";
import { nameOf, slotOf } from "./keys.js";
import { OwnWrites } from "./own_writes.js";
import { readAt } from "./position.js";
import { Turns } from "./turns.js";
import { within } from "./within.js";

/** @import { Intent, Recovery } from "./recovery.js" */
/** @import { Newest, Stamp } from "./newest.js" */

/** While something waits to be written, that is looked at so often, and so many are written at once. */
const LOOKS_MS = 100;
const AT_ONCE = 64;
const REMOVAL = { text: null, ttlMs: Infinity };

/** @typedef {"recovered" | "overtaken" | "dropped"} How */

/**
 * `written` sees to it that nothing older than a write is read in this process.
 * @typedef {{ remote: import("./remote.js").Remote, follower: import("./follower.js").Follower, recovery: Recovery, newest?: Newest,
 *   options: { maxIntents: number, softTimeoutMs: number, hardTimeoutMs: number },
 *   closed: AbortSignal, written(key: string): void, report: import("./errors.js").Report }} Parts
 */

export class Writer {
  #parts;
  #isReplaying = false;
  #turns = new Turns();
  #own;

  /** @param {Parts} parts */
  constructor(parts) {
    this.#parts = parts;
    this.#own = new OwnWrites(parts.recovery);
  }

  /** The last write of each key that is being written. */
  get underWay() {
    return this.#turns.last;
  }

  /** @param {string} key @param {string} text @param {number} ttlMs */
  set(key, text, ttlMs) {
    // To the script, a time to live of 0 means a removal; SET refuses it.
    const stamp = ttlMs > 0 ? this.#parts.newest?.stamp(key, performance.now()) : undefined;
    if (stamp) return this.#writeNewest(key, { text, ttlMs, stamp });
    return this.#write(key, "replace", (intent) => this.#fenced(key, intent).set(text, ttlMs), { text, ttlMs });
  }

  /** Ends the key's lease too: nobody is to wait for a load that can't be kept. @param {string} key */
  delete(key) {
    const stamp = this.#parts.newest?.stamp(key, performance.now());
    if (stamp) return this.#writeNewest(key, { text: null, ttlMs: Infinity, stamp });
    return this.#write(key, "replace", (intent) => this.#fenced(key, intent).delete());
  }

  /**
   * Has `store` write to the source. Then it keeps the value if only this process's earlier writes have changed the key meanwhile, and
   * otherwise removes the key.
   * @param {string} key @param {string} text @param {number} ttlMs @param {() => Promise<unknown>} store
   */
  async writeThrough(key, text, ttlMs, store) {
    const { remote, options, report } = this.#parts;
    const begunAt = performance.now();
    const asking = this.#turns.take(key, "wait", async () => {}).then(() => remote.send(key, (client) => versionOf(client, key), { isRead: true }));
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
    const sent = from && (await this.#write(key, "keep", (intent) => keep(intent, from), REMOVAL, () => isKept).catch((error) => {
      if (isRefused(error) && !(error instanceof MisdirectedError)) report(error, "a value was not cached");
    }));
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
    return (await fenced.setTogether(version, text, ttlMs, also)).isWritten;
  }

  /**
   * Runs a script that writes a key, and is never deferred.
   * @param {string} key @param {Parameters<FencedWrite["evaluate"]>} script
   */
  evaluate(key, ...script) {
    const { remote, options, written } = this.#parts;
    const fenced = new FencedWrite(remote, key, performance.now() + options.hardTimeoutMs);
    return this.#turns.take(key, "script", () => fenced.evaluate(...script)).finally(() => written(key));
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
      const fenced = this.#fenced(key, intent);
      if (!newest.knowsClock || remote.client.status !== "ready") await newest.readClock(fenced, key);
      await newest.write(fenced, key, later.stamp, { ...later, version: "any" });
      if (later.text === null) remote.send(key, (client) => client.del(nameOf(remote.leaseOf(key)))).catch(() => {}); // or it expires
    };
    return this.#write(key, "replace", send, later);
  }

  /**
   * Sends a write in its turn. If that fails the key is written later: with a text, or without one it is removed. Reads from now on
   * give this or something newer, also if it isn't known whether the write took place.
   * @param {string} key @param {"replace" | "keep"} kind @param {(intent: Intent) => Promise<unknown>} send
   * @param {{ text: string | null, ttlMs: number, stamp?: Stamp }} later
   * @param {() => boolean} isWritten If not, the intent stays to hide older values, and the caller must write the key again.
   * @returns {Promise<"now" | "later">}
   */
  async #write(key, kind, send, { text, ttlMs, stamp } = REMOVAL, isWritten = () => true) {
    const { remote, follower, recovery, options, closed, written } = this.#parts;
    const [now, slot] = [performance.now(), slotOf(key)];
    const log = follower.logAt(key, slot);
    // Without a log a deferred value could only be given up.
    if (!log && text !== null && options.maxIntents > 0) follower.want(slot);
    const intent = Object.assign(recovery.intend(key, text, now + ttlMs, log, now), { stamp });
    try {
      if (intent.sent.isLate || (log && !log.breaker.admits(now))) throw new Error("the cluster doesn't answer");
      intent.sent.count++;
      await this.#turns.take(key, kind, () => send(intent)).finally(() => intent.sent.count--);
      if (isWritten()) recovery.end(key, intent);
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
    if (!remote.breakerOf(key).admits(now)) return;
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
