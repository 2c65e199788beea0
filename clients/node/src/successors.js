// What has entered the connection behind a key's unfinished writes.
//
// A write that is *followed* by another write of its key sends no further request, which would land over that one. If its successor has
// replaced the key's value it is done all the same, and otherwise it is deferred.

/**
 * A key's writes are numbered, and so many are `unfinished`. Those up to `followed` have a successor.
 * @typedef {{ begun: number, unfinished: number, followed: number, replacement?: { upTo: number, replaced(): Promise<boolean> } }} Line
 */

/** @typedef {{ isFollowed(): boolean, isReplaced(): Promise<boolean>, end(): void }} Place */

export class Successors {
  /** @type {Map<string, Line>} */
  #lines = new Map();

  /** @param {string} key @returns {Place} */
  begin(key) {
    const line = this.#lines.get(key) ?? { begun: 0, unfinished: 0, followed: 0 };
    const number = ++line.begun;
    line.unfinished++;
    this.#lines.set(key, line);
    return {
      isFollowed: () => number <= line.followed,
      isReplaced: async () => line.replacement !== undefined && number <= line.replacement.upTo && line.replacement.replaced(),
      end: () => {
        if (--line.unfinished === 0) this.#lines.delete(key);
      },
    };
  }

  /** @param {string} key @param {() => Promise<boolean>} [replaced] */
  follow(key, replaced) {
    const line = this.#lines.get(key);
    if (!line) return;
    line.followed = line.begun;
    if (replaced) line.replacement = { upTo: line.begun, replaced };
  }
}
