// The newest change of each key in one log, for rule 2 of the L1. Only recent ones are known by key; older ones count for their slot.
import { slotOf } from "./keys.js";

/** A generation ends with so many keys, or characters of keys. Two are kept. */
const MAX_KEYS = 4_096;
const MAX_CHARACTERS = 1 << 19;

export class RecentChanges {
  /** @type {Map<string, number>} */
  #young = new Map();
  /** @type {Map<string, number>} */
  #old = new Map();
  /** @type {Map<number, number>} */
  #slots = new Map();
  #characters = 0;

  /** @param {string} key @param {number} index */
  noteKey(key, index) {
    const before = this.#young.get(key);
    this.#young.set(key, Math.max(index, before ?? 0));
    if (before === undefined) this.#characters += key.length;
    if (this.#young.size < MAX_KEYS && this.#characters < MAX_CHARACTERS) return;
    for (const [forgotten, at] of this.#old) this.noteSlot(slotOf(forgotten), at);
    [this.#old, this.#young, this.#characters] = [this.#young, new Map(), 0];
  }

  /** @param {number} slot @param {number} index */
  noteSlot(slot, index) {
    this.#slots.set(slot, Math.max(index, this.#slots.get(slot) ?? 0));
  }

  /** No change of the key is newer. @param {string} key @param {number} slot */
  newest(key, slot) {
    return Math.max(this.#young.get(key) ?? 0, this.#old.get(key) ?? 0, this.#slots.get(slot) ?? 0);
  }
}
