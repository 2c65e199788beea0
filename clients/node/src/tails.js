// For each name, one promise that stands for all work that was added under it and has not ended.

const nothing = () => {};

/** @template Name */
export class Tails {
  /** @type {Map<Name, Promise<void>>} */
  #tails = new Map();
  /** @type {Map<Name, number>} */
  #since = new Map();

  get size() {
    return this.#tails.size;
  }

  /** Resolves when the name's work so far has ended, well or not. @param {Name} name */
  of(name) {
    return this.#tails.get(name);
  }

  /** Since when the name has had work without a pause; Infinity if it has none. @param {Name} name */
  since(name) {
    return this.#since.get(name) ?? Infinity;
  }

  all() {
    return [...this.#tails.values()];
  }

  /** @param {Name} name @param {Promise<unknown>} work */
  add(name, work) {
    const earlier = this.#tails.get(name);
    if (!earlier) this.#since.set(name, performance.now());
    const end = () => {
      if (this.#tails.get(name) !== tail) return;
      this.#tails.delete(name);
      this.#since.delete(name);
    };
    const tail = earlier ? Promise.all([earlier, work.catch(nothing)]).then(end) : work.then(end, end);
    this.#tails.set(name, tail);
  }
}
