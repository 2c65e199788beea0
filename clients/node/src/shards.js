// Which slots belong to which shard's history, as far as is known. It says where to look for a log; no entry's freshness depends on it.
import { setTimeout as sleep } from "node:timers/promises";
import { SLOTS, parseRanges, slotsIn } from "./keys.js";
import { describe, isInexact, lacksLog, logName } from "./position.js";
import { Transport } from "./transport.js";

/** Between two surveys. */
const GAP_MS = 100;
const REPLY_MS = 2_500;
/** A node without a shard's log does not say which slots that shard has, so a survey goes on so many slots further. */
const STRIDE = 512;

export class Shards {
  /** Its own: any replica answers a survey, which says nothing of whether the shard serves. */
  #transport;
  /** By slot. @type {(string | undefined)[]} */
  #histories = new Array(SLOTS);
  /** @type {Promise<unknown>} */
  #running = Promise.resolve();
  /** @type {Promise<void> | undefined} */
  #next;
  /** Histories that several shards seem to have, on servers that don't name the shard. @type {Set<string>} */
  ambiguous = new Set();
  /** Whether the last survey met a shard of which the node has no log. */
  isPartial = false;

  /** @param {import("./position.js").Client} client */
  constructor(client) {
    this.#transport = new Transport(client, REPLY_MS);
  }

  close() {
    this.#transport.abort();
  }

  /** @param {number} slot */
  at(slot) {
    return this.#histories[slot];
  }

  /** @param {number} slot @param {string | undefined} history */
  note(slot, history) {
    this.#histories[slot] = history;
  }

  /** The slots of each history. */
  all() {
    /** @type {Map<string, number[]>} */
    const all = new Map();
    this.#histories.forEach((history, slot) => {
      if (history !== undefined) (all.get(history) ?? all.set(history, []).get(history))?.push(slot);
    });
    return all;
  }

  /** Asks about all shards, beginning after this call. Calls that wait together share one survey. */
  survey() {
    if (this.#next) return this.#next;
    this.#next = this.#running.then(() => {
      this.#next = undefined;
      return this.#ask();
    });
    this.#running = this.#next.catch(() => {}).then(() => sleep(GAP_MS));
    return this.#next;
  }

  async #ask() {
    const isKnown = new Uint8Array(SLOTS);
    const [seen, ambiguous] = [new Set(), new Set()];
    let isPartial = false;
    for (let slot = 0; slot >= 0; slot = isKnown.indexOf(0, slot)) {
      const breaker = this.#transport.breaker(slot);
      const log = await this.#transport.send(logName(slot), breaker, (client) => this.#describe(client, slot), { isRead: true }).catch((error) => {
        if (!lacksLog(error)) throw error;
      });
      if (!log) {
        isPartial = true;
        slot += STRIDE;
        continue;
      }
      const { history, slots } = log;
      if (isInexact(history) && seen.has(history)) for (const set of [ambiguous, this.ambiguous]) set.add(history);
      seen.add(history);
      for (const owned of [slot, ...slotsIn(slots)]) {
        isKnown[owned] = 1;
        this.note(owned, history);
      }
    }
    Object.assign(this, { ambiguous, isPartial });
  }

  /** @param {import("./position.js").Client} client @param {number} slot */
  async #describe(client, slot) {
    const log = describe(await client.xinfo("STREAM", logName(slot), "FULL"));
    if (log.slots !== undefined) return { ...log, slots: parseRanges(log.slots) };
    // Earlier releases name a shard's slots only to a reader that the log does not reach back to. A single node's may reach back.
    const [[, fields] = []] = await client.xrange(logName(slot), "(0-0", "+", "COUNT", 1);
    return { ...log, slots: parseRanges(fields?.[3] === "window" ? fields[5] : `0-${SLOTS - 1}`) };
  }
}
