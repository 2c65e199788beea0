// Reports hits to the cluster with TOUCH, so that it does not evict what is only read in this process.
//
// A report is a hint: what cannot be sent now is dropped. Reports take the connections that follow the logs. Those always know the
// leaders, and no request of the application waits behind them.
import { HitSchedule } from "./hit_schedule.js";
import { nameOf, slotOf } from "./keys.js";
import { withoutResending } from "./request.js";

/** @import { Redis } from "ioredis" */

/** Between two rounds: the time of so many changes, within these bounds. */
const ROUND_CHANGES = 64;
const MIN_PAUSE_MS = 10;
const MAX_PAUSE_MS = 100;
/** A connection that owes so many replies gets no further report. */
const MAX_UNANSWERED = 1_024;
/** Nor does a shard whose log has not been verified for so long. */
const SILENT_MS = 1_000;
/** After TOUCH was refused, it is not sent for so long. */
const REFUSED_MS = 60_000;
/** The user may not send the command, or it is renamed. */
const REFUSAL = /^(NOPERM|ERR unknown command)/;
/** What a scope's token looks like. */
const TOKEN = /^[0-9a-f]{16}$/;

export class HitReports {
  #l1;
  #link;
  #follower;
  #schedule;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #last = { at: performance.now(), changes: 0 };
  #refusedUntil = 0;

  /**
   * @param {import("./l1.js").L1} l1 @param {import("./link.js").Link} link @param {import("./follower.js").Follower} follower
   */
  constructor(l1, link, follower) {
    this.#l1 = l1;
    this.#link = link;
    this.#follower = follower;
    this.#schedule = new HitSchedule({
      get size() {
        return l1.size;
      },
      peek: (key) => l1.peek(key, this.#last.at),
    });
    l1.onFirstHit = (key, value) => {
      if (!this.#timer) this.#plan(MIN_PAUSE_MS);
      return this.#schedule.add(key, typeof value === "string" && TOKEN.test(value));
    };
  }

  close() {
    this.#l1.onFirstHit = () => true;
    clearTimeout(this.#timer);
  }

  /** @param {number} ms */
  #plan(ms) {
    this.#timer = setTimeout(() => this.#round(), ms).unref();
  }

  #round() {
    const now = performance.now();
    const [ms, changes] = [now - this.#last.at, this.#l1.changes - this.#last.changes];
    this.#last = { at: now, changes: this.#l1.changes };
    const { tokens, values } = this.#schedule.round(ms, changes);
    // Every user of a cache may GET, and a token is short.
    if (now < this.#refusedUntil) this.#send("get", tokens, now);
    else this.#send("touch", [...tokens, ...values], now);
    this.#timer = undefined;
    const pause = changes ? Math.round((ms * ROUND_CHANGES) / changes) : MAX_PAUSE_MS;
    if (!this.#schedule.isEmpty) this.#plan(Math.min(Math.max(pause, MIN_PAUSE_MS), MAX_PAUSE_MS));
  }

  /** One pipeline for each node. @param {string} command @param {string[]} keys @param {number} now */
  #send(command, keys, now) {
    /** @type {Map<string, [string, string | Buffer][]>} */
    const batches = new Map();
    for (const key of keys) {
      const slot = slotOf(key);
      const log = this.#follower.logAt(key, slot);
      if (!log || now - log.verifiedAt > SILENT_MS) continue;
      const address = this.#link.addressOf(slot);
      (batches.get(address) ?? batches.set(address, []).get(address))?.push([command, nameOf(key)]);
    }
    for (const [address, commands] of batches) {
      const node = this.#link.nodeAt(address);
      if (node && node.commandQueue.length < MAX_UNANSWERED) this.#ask(node, commands).catch(() => {});
    }
  }

  /** @param {Redis} node @param {[string, string | Buffer][]} commands */
  async #ask(node, commands) {
    // Sent again, a report for a shard that is down would block each new connection, and so the logs of all shards.
    const client = withoutResending(node);
    node.stream.cork();
    const errors = commands.map((words) => client.call(...words).then(() => "", (error) => error.message));
    node.stream.uncork();
    if ((await Promise.all(errors)).every((error) => REFUSAL.test(error))) this.#refusedUntil = performance.now() + REFUSED_MS;
  }
}
