// Keeps the order of an adapter's calls until the cache has them. The cache keeps it from there on (order.js).
//
// A call that must read something before it can write holds its names meanwhile. Later calls with one of these names wait, and all
// others go ahead synchronously. Only calls under way are remembered.
import { Tails } from "./tails.js";

/** Keeps later calls waiting until a promise has settled. Call it before the first `await`. @typedef {(until: Promise<unknown>) => void} Hold */

/**
 * Calls of one `group` do not wait for each other, but a call that has the group among its `names` is ordered with them all.
 * `after`: something more to wait for, which never rejects.
 * @typedef {{ names: string[], group?: string, after?: Promise<unknown> }} Claim
 */

/** @type {WeakMap<object, AdapterOrder>} */
const orders = new WeakMap();

/** The order that all adapters over one cache share. @param {object} cache */
export function adapterOrderOf(cache) {
  const order = orders.get(cache) ?? new AdapterOrder();
  orders.set(cache, order);
  return order;
}

class AdapterOrder {
  /** Calls that wait or hold, by their names. @type {Tails<string>} */
  #byName = new Tails();
  /** @type {Tails<string>} */
  #byGroup = new Tails();

  /** Lets a hit skip `run`. @param {string} name */
  isFree(name) {
    return this.#byName.size === 0 || !this.#byName.of(name);
  }

  /** Calls `act` once the earlier calls have released what it claims. @template T @param {Claim} claim @param {(hold: Hold) => Promise<T>} act */
  run(claim, act) {
    const earlier = this.#earlier(claim);
    if (earlier.length === 0) return act((until) => this.#hold(claim, until));
    /** @type {Promise<unknown> | undefined} */
    let held;
    const started = Promise.all(earlier).then(() => ({ result: act((until) => (held = until)) }));
    this.#hold(claim, started.then(() => held));
    return started.then(({ result }) => result);
  }

  /** @param {Claim} claim */
  #earlier({ names, group, after }) {
    const ofNames = names.flatMap((name) => [this.#byName.of(name), this.#byGroup.of(name)]);
    return [...ofNames, group && this.#byName.of(group), after].filter(Boolean);
  }

  /** @param {Claim} claim @param {Promise<unknown>} until */
  #hold({ names, group }, until) {
    for (const name of names) this.#byName.add(name, until);
    if (group) this.#byGroup.add(group, until);
  }
}
