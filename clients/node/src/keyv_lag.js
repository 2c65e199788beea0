// Puts the calls of Keyv stores back into the order in which the application has made them.
//
// Keyv awaits its serializer in `set` but not in `delete`, so `keyv.set(key, value); keyv.delete(key)` reaches the store in reverse, and
// the deleted key would come back. Each of Keyv's methods lags by a fixed number of microtasks, and a direct call of the store by none
// (keyv_callers.js tells them apart). Microtasks run first in, first out, so the order is restored if each call waits until it has
// lagged as much as the slowest. tests/clients/keyv checks every pair of methods.
import { Callers } from "./keyv_callers.js";

/** @typedef {"read" | "set" | "setMany" | "delete" | "deleteMany" | "clear" | "iterator" | "disconnect"} Method */
/** `serializing`: the part of a write's lag that Keyv saves without a serializer. @typedef {Record<Method | "serializing", number>} Lags */
/**
 * What the stores of one cache share, because they may have the same keys. `longest`: the lag of the slowest method of their Keyvs.
 * `directWrites`: how many are waiting.
 * @typedef {{ longest: number, directWrites: number }} Shared
 */

/** @type {Lags} */
const NO_KEYV = { read: 0, set: 0, setMany: 0, delete: 0, deleteMany: 0, clear: 0, iterator: 0, disconnect: 0, serializing: 0 };
/** @type {Lags} */
export const KEYV_5 = { ...NO_KEYV, set: 1, setMany: 3 };
/** @type {Lags} */
export const KEYV_6 = { read: 2, set: 4, setMany: 6, delete: 2, deleteMany: 4, clear: 1, iterator: 0, disconnect: 1, serializing: 1 };

/** @type {WeakMap<object, Shared>} */
const byCache = new WeakMap();

/** The microtasks that each call of one store must still wait. */
export class Delays {
  /** Those of the Keyv that has the store. */
  lags = NO_KEYV;
  #callers = new Callers();
  #shared;

  /** @param {object} cache */
  constructor(cache) {
    this.#shared = byCache.get(cache) ?? { longest: 0, directWrites: 0 };
    byCache.set(cache, this.#shared);
  }

  /** Call it from a getter of the store that a Keyv with these lags is reading. @param {Lags} lags */
  attach(lags) {
    if (this.lags !== KEYV_6) this.lags = lags;
    this.#shared.longest = Math.max(this.#shared.longest, lags.setMany);
    this.#callers.learn();
  }

  /** Call it from a getter that Keyv 5 reads after that one. */
  finishAttaching() {
    this.#callers.learnClass();
  }

  /** A hit cannot afford to look at the stack, so a read counts as Keyv's unless it could overtake a direct write. */
  ofRead() {
    const { longest, directWrites } = this.#shared;
    const lag = this.lags.read;
    return lag > 0 && directWrites > 0 && this.#keyvMethod() === undefined ? longest : longest - lag;
  }

  /** For all other calls. @param {Method} method The store's. @param {unknown} [value] One that it writes. */
  of(method, value) {
    const { lags } = this;
    const caller = this.#keyvMethod();
    if (caller === undefined) return this.#ofDirect();
    // A subclass's `set` may call `delete` too, which has then lagged as much.
    const lag = Object.hasOwn(lags, caller) ? lags[/** @type {Method} */ (caller)] : lags[method];
    return this.#shared.longest - lag + (typeof value === "object" ? lags.serializing : 0);
  }

  #keyvMethod() {
    return this.lags === NO_KEYV ? undefined : this.#callers.keyvMethod(this.lags === KEYV_6);
  }

  #ofDirect() {
    const shared = this.#shared;
    if (shared.longest === 0) return 0;
    shared.directWrites++;
    pass(shared.longest).then(() => shared.directWrites--);
    return shared.longest;
  }
}

/** @param {number} microtasks */
async function pass(microtasks) {
  for (let left = microtasks; left > 0; left--) await undefined;
}
