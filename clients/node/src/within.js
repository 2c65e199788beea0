// How long anything is waited for.

/** The longest wait that a timer can hold; anything longer is no limit. */
const MAX_MS = 2 ** 31 - 1;

/** @template T @param {string} who @param {Promise<T>} promise @param {number} ms @returns {Promise<T>} */
export function within(who, promise, ms) {
  if (ms > MAX_MS) return promise;
  return new Promise((resolve, reject) => {
    const late = () => reject(new Error(`${who} has not answered within ${ms} ms`));
    const timer = setTimeout(() => setImmediate(late), ms); // if this process was busy, the answer may be here already
    /** @param {(outcome: any) => void} settle */
    const ending = (settle) => (/** @type {unknown} */ outcome) => {
      clearTimeout(timer);
      settle(outcome);
    };
    promise.then(ending(resolve), ending(reject));
  });
}
