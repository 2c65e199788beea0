// Undoes the reordering that Keyv does on the way to its store.
//
// Keyv awaits its serializer in `set` but not in `delete`, so `keyv.set(key, value); keyv.delete(key)` reaches the store in reverse, and
// the deleted key would come back. Each method lags by a fixed number of microtasks. Microtasks run first in, first out, so the order
// is restored if each call waits until it has lagged as much as the slowest. tests/clients/keyv checks every pair of methods.

/**
 * `serializing`: the part of a write's lag that Keyv saves without a serializer.
 * @typedef {Record<"read" | "set" | "setMany" | "delete" | "deleteMany" | "clear" | "iterator" | "disconnect" | "serializing", number>} Lags
 */

/** @type {Lags} */
export const KEYV_5 = { read: 0, set: 1, setMany: 3, delete: 0, deleteMany: 0, clear: 0, iterator: 0, disconnect: 0, serializing: 0 };
/** @type {Lags} */
export const KEYV_6 = { read: 2, set: 4, setMany: 6, delete: 2, deleteMany: 4, clear: 1, iterator: 0, disconnect: 1, serializing: 1 };

/**
 * The microtasks that a call must still wait.
 * @param {Lags | undefined} lags None for a store without a Keyv. @param {keyof Lags} method @param {unknown} [value] One that it writes.
 */
export function delayOf(lags, method, value) {
  if (!lags) return 0;
  return lags.setMany - lags[method] + (typeof value === "object" ? lags.serializing : 0);
}
