// Which keys a cache hears of, and so may keep: those that it wants, as far as its user may read them. Prefixes are ids (keys.js).
//
// With the option `prefixes` it wants those. Otherwise it wants what its adapters have declared, until the application uses another key
// or listens to changes; from then on it wants all under the client's `keyPrefix`. So what it wants only grows.
import { bytesOf, idOf, idUnder, nameOf } from "./keys.js";

/** @import { Key } from "../index.js" */

/** What the server takes in one request. */
export const MAX_PREFIXES = 64;
const MAX_PREFIX_BYTES = 1_024;

/** @type {WeakMap<object, Hearing>} */
const byCache = new WeakMap();

/**
 * An adapter says how all its keys begin, without the client's `keyPrefix`. A wrong or missing declaration only makes the cache hear
 * more. Anything but a NearCache is left alone.
 * @param {object} cache @param {Key} prefix
 */
export function declarePrefix(cache, prefix) {
  byCache.get(cache)?.declare(prefix);
}

/** @param {string} id @param {string} prefix */
function begins(id, prefix) {
  if (prefix === "" || (id.isWellFormed() && prefix.isWellFormed())) return id.startsWith(prefix);
  const start = bytesOf(nameOf(prefix));
  return start.equals(bytesOf(nameOf(id)).subarray(0, start.length));
}

/** @param {string[]} prefixes @param {string} id */
const covers = (prefixes, id) => prefixes.some((prefix) => begins(id, prefix));

export class Hearing {
  /** Is called when it has begun to want more. */
  onWidened = () => {};
  #keyPrefix;
  #hasRoom;
  /** The most that it may come to want. */
  #widest;
  #isConfigured;
  /** @type {string[]} */
  #wanted = [];
  /** @type {string[] | undefined} */
  #permitted;
  /** @type {string[]} */
  #heard = [];

  /** @param {object} cache @param {string | Buffer} keyPrefix @param {{ prefixes?: readonly Key[], hasRoom: boolean }} settings */
  constructor(cache, keyPrefix, { prefixes, hasRoom }) {
    this.#keyPrefix = keyPrefix;
    this.#hasRoom = hasRoom;
    this.#isConfigured = Boolean(prefixes?.length);
    this.#widest = (prefixes?.length ? prefixes : [""]).map((prefix) => this.#idOf(prefix));
    if (this.#isConfigured && hasRoom) this.widen();
    byCache.set(cache, this);
  }

  /** How the keys begin that the user may read, once that is known; `[""]`: all. */
  get permitted() {
    return this.#permitted;
  }

  set permitted(prefixes) {
    this.#permitted = prefixes;
    this.#intersect();
  }

  /** @param {string} key */
  wants(key) {
    return covers(this.#wanted, key);
  }

  /** @param {string} key */
  hears(key) {
    return covers(this.#heard, key);
  }

  /** The options that confine XREAD and XRANGE to what it hears. Without any they would ask for all keys, which the user may not read. */
  filter() {
    const prefixes = this.#heard.length ? this.#heard : (this.#permitted ?? []);
    return prefixes.includes("") ? [] : prefixes.flatMap((prefix) => ["PREFIX", nameOf(prefix)]);
  }

  /** @param {Key} prefix */
  declare(prefix) {
    const id = this.#idOf(prefix);
    if (!this.#hasRoom || this.#isConfigured || covers(this.#wanted, id)) return;
    this.#want(this.#wanted.length < MAX_PREFIXES ? [...this.#wanted, id] : this.#widest);
  }

  /** A key is about to be fetched or written. @param {string} key */
  use(key) {
    if (this.#hasRoom && this.#wanted !== this.#widest && !this.wants(key)) this.widen();
  }

  widen() {
    if (this.#wanted !== this.#widest) this.#want(this.#widest);
  }

  /** A prefix that is too long for the server is cut, and so covers more. @param {Key} prefix */
  #idOf(prefix) {
    return idOf(bytesOf(nameOf(idUnder(this.#keyPrefix, prefix))).subarray(0, MAX_PREFIX_BYTES));
  }

  /** @param {string[]} prefixes */
  #want(prefixes) {
    this.#wanted = prefixes;
    this.#intersect();
    this.onWidened();
  }

  #intersect() {
    const permitted = this.#permitted ?? [];
    const ofWanted = this.#wanted.filter((prefix) => covers(permitted, prefix));
    const both = new Set([...ofWanted, ...permitted.filter((prefix) => covers(this.#wanted, prefix))]);
    this.#heard = both.size > MAX_PREFIXES ? permitted : [...both];
  }
}
