// The writes and removals of one request, held back to leave together at its end.
import { gather } from "./gather.js";
import { idOf, nameOf } from "./keys.js";

/** @import { Batch as Interface, Key, Lifetime, NearCache, Sent } from "../index.js" */

/** Keys in a batch, at most. */
const MAX_KEYS = 10_000;
/** Requests of one call that are under way together. More would use up their timeout in the client's queue. */
const AT_ONCE = 1_000;

/**
 * Takes the place of an item's call in the order now, and starts it when `ready`.
 * @template T @typedef {<R>(item: T, start: () => Promise<R>, ready: Promise<unknown>) => Promise<R>} Reserve
 */

/**
 * Does something for each item, and fails as the first that did, once all were tried.
 * @template T, R @param {T[]} items @param {(item: T) => Promise<R>} act @param {Reserve<T>} reserve
 */
export async function forAll(items, act, reserve = (_, start, ready) => ready.then(start)) {
  const portions = [Promise.allSettled(gather(() => items.slice(0, AT_ONCE).map(act)))];
  for (let from = AT_ONCE; from < items.length; from += AT_ONCE) {
    const ready = portions[portions.length - 1];
    portions.push(Promise.allSettled(items.slice(from, from + AT_ONCE).map(async (item) => reserve(item, () => act(item), ready))));
  }
  return (await Promise.all(portions)).flat().map((outcome) => {
    if (outcome.status === "rejected") throw outcome.reason;
    return outcome.value;
  });
}

/** @param {Sent[]} sent @returns {Sent} */
export const together = (sent) => (sent.includes("later") ? "later" : "now");

/** Encodes a value at once, and gives how to send it. @typedef {(key: Key, value: unknown, lifetime?: Lifetime) => () => Promise<Sent>} Prepare */

/** @implements {Interface} */
export class Batch {
  #cache;
  #prepare;
  #reserve;
  /** The last of each key, by its id. @type {Map<string, { value: any, send(): Promise<Sent> }>} */
  #writes = new Map();
  #hasEnded = false;

  /** @param {NearCache} cache @param {Prepare} prepare @param {Reserve<[id: string, write: unknown]>} reserve */
  constructor(cache, prepare, reserve) {
    this.#cache = cache;
    this.#prepare = prepare;
    this.#reserve = reserve;
  }

  /** @param {Key} key @param {any} value @param {Lifetime} [lifetime] */
  set(key, value, lifetime) {
    return this.#add(idOf(key), value ?? null, this.#prepare(key, value, lifetime));
  }

  /** @param {Key} key */
  delete(key) {
    const id = idOf(key);
    return this.#add(id, undefined, () => this.#cache.delete(nameOf(id)));
  }

  /** @param {Key} key */
  async get(key) {
    const held = this.#writes.get(idOf(key));
    return held ? held.value : this.#cache.get(key);
  }

  async commit() {
    return together(await forAll(this.#end(), ([, { send }]) => send(), this.#reserve));
  }

  async abort() {
    return together(await forAll(this.#end(), ([id]) => this.#cache.delete(nameOf(id)), this.#reserve));
  }

  /** @param {string} id @param {unknown} value @param {() => Promise<Sent>} send */
  #add(id, value, send) {
    if (this.#hasEnded) throw new Error("the batch has ended");
    if (this.#writes.size === MAX_KEYS && !this.#writes.has(id)) throw new RangeError(`a batch holds at most ${MAX_KEYS} keys`);
    this.#writes.set(id, { value, send });
    return this;
  }

  #end() {
    const writes = [...this.#writes];
    this.#writes.clear();
    this.#hasEnded = true;
    return writes;
  }
}
