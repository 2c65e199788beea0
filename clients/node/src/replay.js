// Writes what was deferred when the cluster is back, as recovery.js decides.
import { setTimeout as sleep } from "node:timers/promises";
import { isRefused } from "./errors.js";
import { FencedWrite } from "./fence.js";
import { nameOf, slotOf } from "./keys.js";
import { readAt } from "./position.js";

/** @import { Intent } from "./recovery.js" */
/** @import { Newest, Stamp } from "./newest.js" */

/** While something waits to be written, that is looked at so often, and so many are written at once. */
const LOOKS_MS = 100;
const AT_ONCE = 64;
/** The same while the cache closes. */
const CLOSING_LOOKS_MS = 10;
const CLOSING_AT_ONCE = 1_000;
/** A version waits for its log so long, which outlasts an XREAD, and looks so often. */
const MAX_LAG_MS = 750;
const POLL_MS = 10;

/** @typedef {"recovered" | "overtaken" | "dropped"} How */

export class Replay {
  #parts;
  #own;
  #isReplaying = false;

  /** @param {import("./writer.js").Parts} parts @param {import("./own_writes.js").OwnWrites} own */
  constructor(parts, own) {
    this.#parts = parts;
    this.#own = own;
  }

  /** Writes what is left, until nothing is. */
  async start() {
    const { recovery, closing, closed, report } = this.#parts;
    if (this.#isReplaying) return;
    this.#isReplaying = true;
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
    this.#isReplaying = false;
  }

  /** @param {string} key @param {Intent} intent @param {string | null} text What is written. */
  #fenced(key, intent, text = intent.text) {
    const { remote, options } = this.#parts;
    return new FencedWrite(remote, key, performance.now() + options.hardTimeoutMs, this.#own.observer(key, intent, text));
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
    if (log && log === intent.log && !isInFlight && (intent.text !== null || intent.stamp)) await reach(log, index);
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
    try {
      await newest.readClock(this.#fenced(key, intent), key);
      const text = performance.now() < intent.until ? intent.text : null;
      const write = { text, ttlMs: timeLeft(intent.until), version: decided.verdict === "write" ? decided.version : "none" };
      const outcome = await newest.write(this.#fenced(key, intent, text), key, stamp, write);
      return outcome === "written" || (outcome === "removed" && intent.text === null) ? "recovered" : "overtaken";
    } catch (error) {
      if (!isRefused(error)) throw error;
      this.#parts.report(error, "a deferred write was refused, so its key is removed");
      return (await this.#carryOut(key, intent, { ...decided, verdict: "delete" })) && "dropped";
    }
  }
}

/** While other keys of a shard are written, its log is behind every new version, so trying again would not help. @param {import("./l1.js").Log} log @param {number} index */
async function reach(log, index) {
  if (log.index >= index) return;
  const now = performance.now();
  log.need(now);
  while (log.index < index && performance.now() < now + MAX_LAG_MS) await sleep(POLL_MS);
}

/** @param {number} until */
const timeLeft = (until) => Math.max(Math.ceil(until - performance.now()), 1);
