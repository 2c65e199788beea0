// For each name, one promise that stands for all work that was added under it and has not ended.

const nothing = () => {};

/** @template Name */
export class Tails {
  /** @type {Map<Name, Promise<void>>} */
  #tails = new Map();

  get size() {
    return this.#tails.size;
  }

  /** Resolves when the name's work so far has ended, well or not. @param {Name} name */
  of(name) {
    return this.#tails.get(name);
  }

  all() {
    return [...this.#tails.values()];
  }

  /** @param {Name} name @param {Promise<unknown>} work */
  add(name, work) {
    const earlier = this.#tails.get(name);
    const end = () => {
      if (this.#tails.get(name) === tail) this.#tails.delete(name);
    };
    const tail = earlier ? Promise.all([earlier, work.catch(nothing)]).then(end) : work.then(end, end);
    this.#tails.set(name, tail);
  }
}
