// Which hits are reported to the cluster, and when: the rules of crates/near-cache (its hits/schedule.rs), without I/O or a clock.
//
// A key is reported after its first hit, and then rests. After each rest it is reported again for one of its further hits, until none
// is left. Time is counted in *ticks*: changes that the cache has heard of, or milliseconds where those are few. A full cluster
// replaces all its keys in twice as many changes as it has keys, so reports keep up with eviction at any speed.

/** An entry counts its hits up to here, so a key that is no longer read is reported at most so often. */
export const MAX_HITS = 15;
const TICK_MS = 2;
/** Keys that a lane reports for each tick, and in one round, at most; the others wait. */
const KEYS_PER_TICK = 2;
const MAX_BATCH = 512;
/** Keys of a queue that one round looks at. */
const MAX_LOOKS = 4_096;
/** A rest lasts so many ticks for each resting key: less than the two in which the cluster replaces a key. */
const REST_PER_KEY = 1.5;
/** The shortest rest. For values it grows with the number of entries, up to the second figure. */
const MIN_REST = 128;
const MIN_VALUE_REST = 1_024;
/** Keys that may wait for their first report, beyond one for each entry. A further key is taken at a later hit. */
const SPARE_PLACES = 1_024;

/** @typedef {{ size: number, peek(key: string): { hits: number } | undefined }} Entries */

export class HitSchedule {
  #entries;
  /** A scope is lost with its token, so tokens do not wait behind values. */
  #tokens = new Lane();
  #values = new Lane();

  /** @param {Entries} entries */
  constructor(entries) {
    this.#entries = entries;
  }

  get isEmpty() {
    return this.#tokens.isEmpty && this.#values.isEmpty;
  }

  /** Takes a key at its first hit, if there is room. @param {string} key @param {boolean} isToken */
  add(key, isToken) {
    return (isToken ? this.#tokens : this.#values).add(key, this.#entries.size + SPARE_PLACES);
  }

  /** The keys to report, after so much time and so many changes since the last round: of each kind at `most`. @param {number} ms @param {number} changes */
  round(ms, changes, most = MAX_BATCH) {
    for (const lane of [this.#tokens, this.#values]) lane.advance(Math.max(changes, ms / TICK_MS), changes > 0, most);
    const valueRest = Math.min(Math.max(this.#entries.size, MIN_REST), MIN_VALUE_REST);
    return { tokens: this.#tokens.take(this.#entries, MIN_REST), values: this.#values.take(this.#entries, valueRest) };
  }
}

class Lane {
  /** Keys that wait for their first report. @type {Set<string>} */
  #waiting = new Set();
  /** The tick of each key's last report, the oldest first. @type {Map<string, number>} */
  #resting = new Map();
  #now = 0;
  #changedAt = 0;
  #budget = MAX_BATCH;

  get isEmpty() {
    return this.#waiting.size + this.#resting.size === 0;
  }

  /** @param {string} key @param {number} places */
  add(key, places) {
    if (this.#waiting.size >= places) return false;
    this.#resting.delete(key);
    this.#waiting.add(key);
    return true;
  }

  /** @param {number} ticks @param {boolean} hasChanges @param {number} most */
  advance(ticks, hasChanges, most) {
    this.#now += ticks;
    if (hasChanges) this.#changedAt = this.#now;
    this.#budget = Math.min(this.#budget + Math.floor(ticks * KEYS_PER_TICK), most);
  }

  /** @param {Entries} entries @param {number} minRest */
  take(entries, minRest) {
    const due = this.#takeRested(entries, Math.max(minRest, REST_PER_KEY * Math.min(this.#resting.size, entries.size)));
    // The hit of an entry that has gone since counts too, unless it would hold up others.
    const isBehind = due.length + this.#waiting.size > this.#budget;
    let looks = 0;
    for (const key of this.#waiting) {
      if (due.length >= this.#budget || looks++ >= MAX_LOOKS) break;
      this.#waiting.delete(key);
      if (!isBehind || entries.peek(key)) due.push(key);
    }
    for (const key of due) this.#resting.set(key, this.#now);
    this.#budget -= due.length;
    return due;
  }

  /** @param {Entries} entries @param {number} rest */
  #takeRested(entries, rest) {
    const due = [];
    let looks = 0;
    for (const [key, since] of this.#resting) {
      if (this.#now < since + rest || due.length >= this.#budget || looks++ >= MAX_LOOKS) break;
      this.#resting.delete(key);
      const entry = entries.peek(key);
      if (!entry?.hits || --entry.hits === 0) continue;
      // A cluster without changes evicts nothing, so one report stands for all hits.
      if (this.#changedAt <= since) entry.hits = 1;
      due.push(key);
    }
    return due;
  }
}
