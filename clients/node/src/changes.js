// Takes a change to every part of the cache that holds something of its key: one that a log reports, and one that this process makes.
import { slotOf, slotsIn } from "./keys.js";

/** @import { Log } from "./l1.js" */

/**
 * @typedef {{ l1: import("./l1.js").L1, values: import("./written_values.js").WrittenValues, recovery: import("./recovery.js").Recovery,
 *   deferred: import("./deferred_loads.js").DeferredLoads, fetches: import("./flights.js").Flights, loads: import("./loads.js").Loads }} Holders
 */

export class Changes {
  #holders;
  #tell;

  /** @param {Holders} holders @param {(key: string) => void} tell Passes a reported change on to the application. */
  constructor(holders, tell) {
    this.#holders = holders;
    this.#tell = tell;
  }

  /** @param {Log} log @param {string} key @param {number} index @param {string} [reason] */
  change(log, key, index, reason) {
    const { l1, values, recovery, deferred, fetches, loads } = this.#holders;
    const now = performance.now();
    l1.change(log, key, index, now, reason);
    values.change(log, key, index, now, reason);
    recovery.change(log, key, index);
    deferred.drop(key);
    fetches.outdate(key, log, index);
    loads.outdate(key, log, index);
    this.#tell(key);
  }

  /** @param {Log} log @param {import("./keys.js").Ranges} ranges @param {number} index @param {boolean} isAll */
  changeSlots(log, ranges, index, isAll) {
    const { l1, values, recovery, deferred, fetches, loads } = this.#holders;
    if (isAll) l1.changeAll(log, index);
    else l1.changeSlots(log, ranges, index);
    recovery.changeSlots(log, ranges, index);
    const slots = new Set(slotsIn(ranges));
    values.dropAll((key, own) => (isAll && own === log) || slots.has(slotOf(key)));
    deferred.dropAll((key) => isAll || slots.has(slotOf(key)));
    for (const flights of [fetches, loads]) flights.outdateAll((key) => isAll || slots.has(slotOf(key)));
  }

  /** Something newer than what is known here is in the cluster. @param {string} key */
  forget(key) {
    this.#holders.l1.forget(key);
    this.#holders.fetches.leave(key);
  }

  /** Nothing that is known here holds any more. */
  forgetAll() {
    const { l1, values, deferred, fetches, loads } = this.#holders;
    l1.clear();
    values.clear();
    deferred.dropAll(() => true);
    fetches.leaveAll();
    loads.leaveAll();
  }

  /** This process writes the key, so it must read nothing older. @param {string} key */
  written(key) {
    const { values, deferred, loads } = this.#holders;
    loads.leave(key);
    deferred.drop(key);
    values.drop(key);
    this.forget(key);
  }
}
