// How far a shard's invalidation log has been read, and where it is read next.
import { idAfter, indexOf } from "./position.js";

/**
 * `lineage n key k [db d reason r]`, `lineage n flush reason slots 0-5461,7`, or `lineage n confirmed position age ms evicted count`.
 * @typedef {[id: Buffer, fields: Buffer[]]} LogEntry
 */

export class Cursor {
  /** The log was read up to this id. */
  id = "";
  /** Listeners have heard of all up to this index. */
  told = -1;
  /** Slots where the log was looked for in vain since it was last read. @type {Set<number>} */
  gone = new Set();
  /** As its changes name it. @type {string | undefined} */
  lineage;
  /** The node whose loop reads it. @type {string | undefined} */
  address;
  /** Until then that is its leader. */
  atLeaderUntil = -Infinity;
  /** The last count of its evictions, and the connection that gave it. @type {{ count: number, socket: object } | undefined} */
  evicted;
  /** When its last transaction began. */
  askedAt = -Infinity;
  /** A transaction is under way. */
  isReading = false;
  /** It has changes that only a transaction can bring. */
  hasNews = false;
  /** It has not been asked for since the cache paused. */
  isResuming = false;

  /**
   * `slot` gives the log its name, and `probe` is a key there that the user may read. `slots` are all that it was seen to have.
   * `isResumed`: it goes on from a saved position.
   * @param {import("./l1.js").Log} log @param {{ slot: number, probe: string, slots: Set<number>, isResumed: boolean }} place
   */
  constructor(log, { slot, probe, slots, isResumed }) {
    this.log = log;
    this.slot = slot;
    this.probe = probe;
    this.slots = slots;
    this.isResumed = isResumed;
  }

  get hasEnded() {
    return this.log.verifiedAt === -Infinity;
  }

  /** @param {string} id */
  advance(id) {
    if (id === this.id) return;
    const index = indexOf(id);
    this.id = id;
    this.log.index = index;
    // After the events that are on their way to the listeners; and more changes of the same entry may follow.
    process.nextTick(() => (this.told = id === idAfter(index) ? index : index - 1));
  }
}
