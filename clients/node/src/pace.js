// A token bucket for the reads of the logs at one node. A lone change is read at once; under load, changes are read in batches.

const BURST = 100;
/** One token is earned in this time, so no change waits longer. */
const MAX_DELAY_MS = 10;

export class Pace {
  /** When all tokens that were taken are earned again. */
  #fullAt = -Infinity;

  /** Takes a token, and says how many ms to wait for it. @param {number} now */
  take(now) {
    this.#fullAt = Math.max(this.#fullAt, now) + MAX_DELAY_MS;
    return Math.max(this.#fullAt - now - BURST * MAX_DELAY_MS, 0);
  }
}
