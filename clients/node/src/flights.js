// One flight a key: who wants what is being brought already waits for it.

/**
 * It was begun `since`, when `log` reported its key's changes. It is outdated once the key has changed.
 * @typedef {{ landing: Promise<any>, since: number, log?: import("./l1.js").Log, isOutdated: boolean }} Flight
 */

export class Flights {
  /** @type {Map<string, Flight>} */
  #flights = new Map();
  #maxStalenessMs;

  /** @param {number} maxStalenessMs */
  constructor(maxStalenessMs) {
    this.#maxStalenessMs = maxStalenessMs;
  }

  get size() {
    return this.#flights.size;
  }

  /**
   * The flight under way, or else a new one. `start` is told how to ask whether it still is the key's. What a flight brings is as old
   * as the flight, so it is joined by the rule by which an entry is served.
   * @param {string} key @param {import("./l1.js").Log | undefined} log @param {number} now
   * @param {(isCurrent: () => boolean) => Promise<any>} start
   */
  join(key, log, now, start) {
    const present = this.#flights.get(key);
    const verifiedAt = present && !present.isOutdated ? Math.max(present.since, present.log?.verifiedAt ?? -Infinity) : -Infinity;
    if (present && now < verifiedAt + this.#maxStalenessMs) return present.landing;
    const isCurrent = () => this.#flights.get(key) === flight;
    const landing = start(isCurrent).finally(() => isCurrent() && this.#flights.delete(key));
    /** @type {Flight} */
    const flight = { landing, since: now, log, isOutdated: false };
    this.#flights.set(key, flight);
    return landing;
  }

  /** The key has changed. What its flight brings may still be kept, if its position allows. @param {string} key */
  outdate(key) {
    const flight = this.#flights.get(key);
    if (flight) flight.isOutdated = true;
  }

  /** Any of these keys may have. @param {(key: string) => boolean} isNamed */
  outdateAll(isNamed) {
    for (const [key, flight] of this.#flights) flight.isOutdated ||= isNamed(key);
  }

  /** Whoever comes from now on begins a new one: what this one brings is too old for them. @param {string} key */
  leave(key) {
    this.#flights.delete(key);
  }
}
