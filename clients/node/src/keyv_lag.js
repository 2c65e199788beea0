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
/** `microtasks` may be lowered until `looking` resolves. @typedef {{ microtasks: number, looking?: Promise<void> }} Delay */

/** An async function that returns a promise is linked to it after so many microtasks. */
const LINKING = 2;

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

  /** A hit cannot afford to look at the stack, so a read counts as Keyv's unless it could overtake a direct write. @returns {Delay} */
  ofRead() {
    const { longest, directWrites } = this.#shared;
    const microtasks = longest - this.lags.read;
    const isKeyvs = this.lags.read === 0 || directWrites === 0 || this.#keyvMethod() !== undefined;
    return isKeyvs ? { microtasks } : this.#ofUnknown(() => microtasks);
  }

  /** For all other calls. @param {Method} method The store's. @param {unknown} [value] One that it writes. @returns {Delay} */
  of(method, value) {
    const { lags } = this;
    const behind = (/** @type {string} */ caller) => {
      // A subclass's `set` may call `delete` too, which has then lagged as much.
      const lag = Object.hasOwn(lags, caller) ? lags[/** @type {Method} */ (caller)] : lags[method];
      return this.#shared.longest - lag + (typeof value === "object" ? lags.serializing : 0);
    };
    const caller = this.#keyvMethod();
    if (caller !== undefined) return { microtasks: behind(caller) };
    this.#noteDirectWrite();
    return this.#ofUnknown(behind);
  }

  #keyvMethod() {
    return this.lags === NO_KEYV ? undefined : this.#callers.keyvMethod(this.lags === KEYV_6);
  }

  /**
   * A call without a frame of Keyv is direct, unless a subclass has awaited before it. Then the stack shows only who awaits its result,
   * and Keyv 6 does so through promises that take some microtasks to be linked.
   * @param {(caller: string) => number} behind The delay if it comes from this method of Keyv.
   */
  #ofUnknown(behind) {
    /** @type {Delay} */
    const delay = { microtasks: this.#shared.longest };
    if (this.lags === KEYV_6) delay.looking = this.#lookAgain(delay, behind);
    return delay;
  }

  /** @param {Delay} delay @param {(caller: string) => number} behind */
  async #lookAgain(delay, behind) {
    for (let left = LINKING; left > 0; left--) await undefined;
    const caller = this.#keyvMethod();
    if (caller !== undefined) delay.microtasks = behind(caller);
  }

  #noteDirectWrite() {
    const shared = this.#shared;
    if (shared.longest === 0) return;
    shared.directWrites++;
    pass(shared.longest).then(() => shared.directWrites--);
  }
}

/**
 * What a call must return in place of its `result`, so that the second look at the stack finds who awaits it.
 * @template T @param {Delay} delay @param {Promise<T>} result
 */
export const traced = ({ looking }, result) => (looking ? looking.then(() => result) : result);

/** @param {number} microtasks */
async function pass(microtasks) {
  for (let left = microtasks; left > 0; left--) await undefined;
}
