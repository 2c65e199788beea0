// Reports hits to the cluster with TOUCH, so that it does not evict what is only read in this process.
//
// A report is a hint: what cannot be sent now is dropped. Reports take the connections that follow the logs, so no request of the
// application waits behind them. They leave between two reads of the logs, and need no timer.
import { HitSchedule } from "./hit_schedule.js";
import { nameOf, slotOf } from "./keys.js";
import { withoutResending } from "./request.js";

/** @import { Redis } from "ioredis" */

/** Between two rounds: the time of so many changes, within these bounds. */
const ROUND_CHANGES = 64;
const MIN_PAUSE_MS = 10;
const MAX_PAUSE_MS = 100;
/** It is at least this share of the time since the last eviction, or since the first read, up to a limit. */
const CALM_SHARE = 0.25;
const MAX_CALM_PAUSE_MS = 15_000;
/** The cluster counts as evicting for so long after an eviction. */
const EVICTING_MS = 3_000;
/** Keys of each kind in a round after that. */
const CALM_KEYS = 16;
/** A connection that owes so many replies gets no further report. */
const MAX_UNANSWERED = 1_024;
/** Nor does a shard whose log has not been verified for so long. */
const SILENT_MS = 1_500;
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
  #last = { at: performance.now(), changes: 0 };
  /** Changes that eviction has caused since the last round. */
  #turnover = 0;
  #evictedAt = -Infinity;
  #begunAt = Infinity;
  /** The pause that the speed of eviction asks for. */
  #pauseMs = MIN_PAUSE_MS;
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
    l1.onFirstHit = (key, value, log) => log.brokenAt <= log.verifiedAt && this.#schedule.add(key, typeof value === "string" && TOKEN.test(value));
    follower.betweenReads = (turnover, now) => this.#reportIfDue(turnover, now);
  }

  close() {
    this.#l1.onFirstHit = () => true;
    this.#follower.betweenReads = () => Infinity;
  }

  /** Says how soon it wants to be called again. @param {number} turnover @param {number} now */
  #reportIfDue(turnover, now) {
    this.#begunAt = Math.min(this.#begunAt, now);
    this.#turnover += turnover;
    if (turnover) this.#evictedAt = now;
    const isEvicting = now - this.#evictedAt < EVICTING_MS;
    const calmMs = Math.min(CALM_SHARE * (now - Math.max(this.#evictedAt, this.#begunAt)), MAX_CALM_PAUSE_MS);
    if (this.#schedule.isEmpty) return isEvicting ? MAX_PAUSE_MS : Infinity;
    if (now - this.#last.at >= Math.max(this.#pauseMs, calmMs)) this.#round(now, isEvicting ? undefined : CALM_KEYS);
    return Math.max(this.#pauseMs, calmMs);
  }

  /** @param {number} now @param {number | undefined} most */
  #round(now, most) {
    const ms = now - this.#last.at;
    // A cache that is confined to prefixes hears few of the changes.
    const changes = this.#turnover ? Math.max(this.#turnover, this.#l1.changes - this.#last.changes) : 0;
    this.#last = { at: now, changes: this.#l1.changes };
    this.#turnover = 0;
    const { tokens, values } = this.#schedule.round(ms, changes, most);
    // Every user of a cache may GET, and a token is short.
    if (now < this.#refusedUntil) this.#send("get", tokens, now);
    else this.#send("touch", [...tokens, ...values], now);
    const pauseMs = changes ? Math.round((ms * ROUND_CHANGES) / changes) : MAX_PAUSE_MS;
    this.#pauseMs = Math.min(Math.max(pauseMs, MIN_PAUSE_MS), MAX_PAUSE_MS);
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
    const messages = await Promise.all(errors);
    if (messages.every((message) => REFUSAL.test(message))) this.#refusedUntil = performance.now() + REFUSED_MS;
    // Any replica serves the logs, so nothing else shows that a shard has another leader.
    if (messages.some((message) => message.startsWith("MOVED "))) this.#link.refresh();
  }
}
