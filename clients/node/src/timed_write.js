// A write in one round trip. It names a deadline by its shard's clock, and its caller is told of a failure only when that is over. So
// it cannot land over a write that follows the call.
import { setTimeout as sleep } from "node:timers/promises";
import { isRefused } from "./errors.js";
import { nameOf, slotOf } from "./keys.js";
import { UnsentError } from "./transport.js";

/** @import { FencedWrite, Outcome, Words } from "./fence.js" */
/** @import { Client } from "./position.js" */

/** Stands before a script, and takes its last argument. It is short because every write carries it. */
const DEADLINE = `local t = redis.call('time')
if t[1] * 1000 + t[2] / 1000 >= tonumber(table.remove(ARGV)) then return {'fenced'} end
`;
const SET = `${DEADLINE}redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2]) return redis.call('version', KEYS[1])`;
const DEL = `#!lua flags=allow-oom\n${DEADLINE}redis.call('del', KEYS[1]) return redis.call('version', KEYS[1])`;

/** A request passes for so long, which outlasts a failover. */
const PASSES_MS = 1_000;
/** And so much longer for each unfinished write, or the end of a burst would come too late. */
const BACKLOG_MS = 2;
/** A new leader's clock may be behind the last one's by the time that a node allows for a message. */
const CLOCK_MARGIN_MS = 500;
/** A write that waits for its log looks so often. */
const POLL_MS = 10;

/** `also` is sent beside the script. @typedef {{ script: string, otherKeys: Words, words: Words, also?(client: Client): Promise<unknown> }} Scripted */

/** @param {string} text @param {number} ttlMs @returns {Scripted} */
export const timedSet = (text, ttlMs) => ({ script: SET, otherKeys: [], words: [text, ttlMs] });

/** @type {Scripted} */
export const TIMED_DELETE = { script: DEL, otherKeys: [], words: [] };

/** @param {string} script @param {Words} otherKeys @param {Words} words @returns {Scripted} */
export const timedScript = (script, otherKeys, words) => ({ script: DEADLINE + script, otherKeys, words });

/** How long a request may pass if its caller waits so long; 0 or less: it can have no deadline. @param {number} timeoutMs @param {number} backlog */
export const passesFor = (timeoutMs, backlog) => Math.floor(Math.min(PASSES_MS + backlog * BACKLOG_MS, timeoutMs - CLOCK_MARGIN_MS));

export class TimedWrite {
  /** Its reply is awaited on this socket, so a later write of its key may follow it there. @type {object | undefined} */
  socket;
  #key;
  #fenced;
  #outcome;
  #overAt;

  /**
   * Sends the request. The shard's clock shows at least `time`.
   * @param {string} key @param {FencedWrite} fenced @param {Scripted} scripted @param {{ time: number, passesMs: number, socket: object }} timing
   */
  constructor(key, fenced, { script, otherKeys, words, also }, { time, passesMs, socket }) {
    this.socket = socket;
    this.#key = key;
    this.#fenced = fenced;
    this.#overAt = performance.now() + passesMs + CLOCK_MARGIN_MS;
    this.#outcome = fenced.write(async (client) => {
      /** @type {Promise<any>} */
      const writing = client.eval(script, 1 + otherKeys.length, nameOf(key), ...otherKeys, ...words, time + passesMs);
      const reply = also ? (await Promise.all([writing, also(client)]))[0] : await writing;
      return typeof reply === "string" ? { isWritten: true, version: reply } : { isWritten: reply[0] !== "fenced", reply };
    });
    const answered = () => (this.socket = undefined);
    this.#outcome.then(answered, answered);
  }

  /**
   * Undefined: the request has had no effect and never will, so the write may go on by versions.
   * @param {import("./l1.js").Log} log @param {number} index So far it had been read before the request.
   * @param {() => boolean} goesOn Whether the caller still waits. @returns {Promise<Outcome | undefined>}
   */
  async outcome(log, index, goesOn) {
    try {
      const outcome = await this.#outcome;
      return outcome.isWritten ? outcome : undefined;
    } catch (error) {
      // A plain command may pass where a script is refused, or gets the error that the caller knows.
      if (error instanceof UnsentError || (isRefused(error) && !this.#fenced.isFollowed())) return undefined;
      if (isRefused(error)) throw error;
      if (performance.now() < this.#overAt) await sleep(this.#overAt - performance.now());
      // If it has landed, a later write may have followed it.
      if (this.#fenced.isFollowed() || !(await this.#isUnchanged(log, index, goesOn).catch(() => false))) throw error;
    }
  }

  /** @param {import("./l1.js").Log} log @param {number} index @param {() => boolean} goesOn */
  async #isUnchanged(log, index, goesOn) {
    // A write is ordered behind one that a leader has taken and not yet committed. No key has this version, so nothing changes.
    await this.#fenced.read((client) => client.call("set", nameOf(this.#key), "", "PX", 1, "IFVERSION", "none"));
    const now = performance.now();
    log.need(now);
    while (log.verifiedAt < now && goesOn()) await sleep(POLL_MS);
    return log.verifiedAt >= now && log.newestChange(this.#key, slotOf(this.#key)) <= index;
  }
}
