// One flight a key: who wants what is being brought already waits for it.
//
// A change that is heard of meanwhile may be older than the flight, as the echo of an own write is. So positions decide.

/** @import { Log } from "./l1.js" */

/** @typedef {{ log: Log | undefined, index: number }} Position */

/** Says that what a flight brings has every change up to this index. @typedef {(log: Log | undefined, index: number) => void} Place */

/**
 * It was begun `since`, when `log` reported its key's changes; the newest since is `changed`. `placed` resolves once it has
 * its `position` or has landed, and is made for the first who needs it.
 * @typedef {{ landing: Promise<any>, since: number, log?: Log, isOutdated: boolean, changed?: Position, position?: Position,
 *   placed?: Promise<unknown>, wake?: (position: Position) => void }} Flight
 */

/** @param {Flight} flight @param {Position | undefined} change */
const includes = ({ position }, change) => !change || (position !== undefined && position.log === change.log && change.index <= position.index);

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
   * @param {string} key @param {Log | undefined} log @param {number} now
   * @param {(isCurrent: () => boolean, place: Place) => Promise<any>} start @returns {Promise<any>}
   */
  join(key, log, now, start) {
    const present = this.#flights.get(key);
    const verifiedAt = present && !present.isOutdated ? Math.max(present.since, present.log?.verifiedAt ?? -Infinity) : -Infinity;
    if (!present || now >= verifiedAt + this.#maxStalenessMs) return this.#begin(key, log, now, start);
    const { changed, landing } = present;
    if (includes(present, changed)) return landing;
    if (present.position) return this.#begin(key, log, now, start);
    present.placed ??= new Promise((resolve, reject) => landing.then((present.wake = resolve), reject));
    return present.placed.then(() => {
      if (includes(present, changed)) return landing;
      // Any later flight began after this caller came.
      const next = this.#flights.get(key);
      return next && next !== present ? next.landing : this.#begin(key, log, now, start);
    });
  }

  /** The key has changed at this index. @param {string} key @param {Log} log @param {number} index */
  outdate(key, log, index) {
    const flight = this.#flights.get(key);
    if (!flight) return;
    if (flight.changed && flight.changed.log !== log) flight.isOutdated = true;
    flight.changed = { log, index };
  }

  /** Any of these keys may have. @param {(key: string) => boolean} isNamed */
  outdateAll(isNamed) {
    for (const [key, flight] of this.#flights) flight.isOutdated ||= isNamed(key);
  }

  /** Whoever comes from now on begins a new one: what this one brings is too old for them. @param {string} key */
  leave(key) {
    this.#flights.delete(key);
  }

  leaveAll() {
    this.#flights.clear();
  }

  /** @param {Parameters<Flights["join"]>} joining */
  #begin(...joining) {
    const [key, log, since, start] = joining;
    const flight = /** @type {Flight} */ ({ since, log, isOutdated: false });
    const isCurrent = () => this.#flights.get(key) === flight;
    /** @type {Place} */
    const place = (log, index) => {
      flight.position = { log, index };
      flight.log ??= log;
      flight.wake?.(flight.position);
    };
    flight.landing = start(isCurrent, place).finally(() => isCurrent() && this.#flights.delete(key));
    this.#flights.set(key, flight);
    return flight.landing;
  }
}
