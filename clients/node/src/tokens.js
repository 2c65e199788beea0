// Makes a write reach its key although the key's name carries an outdated token, as in crates/near-cache (its tokens.rs).
//
// A scope names keys by the token that this process knows. Another process may just have replaced it, or it was invented in an outage.
// Readers would then keep the old value under the present name. So beside each write of such a name its tokens are read from their
// leaders, and if they give another name, that key is removed. It does not get the value, which may be from before the `clear`.
import { setTimeout as sleep } from "node:timers/promises";
import { LRUCache } from "lru-cache";
import { together } from "./batch.js";
import { isRefused } from "./errors.js";
import { nameOf } from "./keys.js";
import { transact } from "./position.js";

/** @import { Sent } from "../index.js" */

/** Tokens that are recognized in names: those used last. */
const MAX_TOKENS = 10_000;
/** Scopes within scopes that are followed. */
const MAX_DEPTH = 8;
/** Deferred checks are tried so often, and so many at once. */
const RETRY_MS = 100;
const AT_ONCE = 256;
const TOKEN = /(?<=@)([0-9a-f]{16})/;

/** A name in parts: text, and in place of each token the name of its scope. @typedef {(string | { scope: Template })[]} Template */

/**
 * Keys are ids. `learned` gets each token that a leader has named; `isDeferred`: a write of the key waits for the cluster.
 * @typedef {{ remote: import("./remote.js").Remote, words: import("./content.js").Content, maxDeferred: number, closed: AbortSignal,
 *   report: import("./errors.js").Report, remove(key: string): Promise<Sent>, learned(scope: string, token: unknown): void,
 *   isDeferred(key: string): boolean }} Parts
 */

export class Tokens {
  #parts;
  /** Token to scope. @type {LRUCache<string, string>} */
  #scopes = new LRUCache({ max: MAX_TOKENS });
  #lastNoted = "";
  /** Reads that have not left yet. One that has may be older than the caller's write. @type {Map<string, Promise<any>>} */
  #unsent = new Map();
  /** Written names whose tokens could not be read. @type {Map<string, Template>} */
  #deferred = new Map();
  #isRetrying = false;

  /** @param {Parts} parts */
  constructor(parts) {
    this.#parts = parts;
  }

  /** The application gets a name with this token. @param {string} token @param {string} scope */
  note(token, scope) {
    if (token !== this.#lastNoted && this.#scopes.get(token) !== scope) this.#scopes.set(token, scope);
    this.#lastNoted = token;
  }

  /**
   * A scope's token as its leader has it after this call; `create` gives one if it has none.
   * @param {string} scope @param {() => string} create @param {number} ttlMs @returns {Promise<any>}
   */
  async confirm(scope, create, ttlMs) {
    if (this.#parts.isDeferred(scope)) throw new Error("the scope's last clear is still deferred");
    return (await this.#read(scope)) ?? this.#ask(scope, ["set", nameOf(scope), create(), "PX", ttlMs, "NX"]);
  }

  /** Checks a key's name beside its write, and ends when both have. @param {string} key @param {Promise<Sent>} writing */
  beside(key, writing) {
    const template = key.includes("@") ? this.#templateOf(key, MAX_DEPTH) : [];
    if (template.every((part) => typeof part === "string")) return writing;
    return Promise.all([writing, this.#check(key, template)]).then(together);
  }

  /** @param {string} key @param {number} depth @returns {Template} */
  #templateOf(key, depth) {
    return key.split(TOKEN).map((part, at) => {
      const scope = at % 2 && depth ? this.#scopes.get(part) : undefined;
      return scope === undefined ? part : { scope: this.#templateOf(scope, depth - 1) };
    });
  }

  /** @param {string} key @param {Template} template @returns {Promise<Sent>} */
  async #check(key, template) {
    const { remote, remove, maxDeferred, closed, report } = this.#parts;
    try {
      const present = await this.#presentName(template);
      return present === undefined || present === key ? "now" : await remove(present);
    } catch (error) {
      if (isRefused(error) || !maxDeferred || closed.aborted || remote.client.status === "end") throw error;
      if (this.#deferred.size < maxDeferred || this.#deferred.has(key)) this.#deferred.set(key, template);
      else report("too many writes wait for the cluster", "a write may have missed its key in a scope");
      this.#retry();
      return "later";
    }
  }

  async #retry() {
    const { closed, report } = this.#parts;
    if (this.#isRetrying) return;
    this.#isRetrying = true;
    while (this.#deferred.size) {
      await sleep(RETRY_MS, undefined, { ref: false });
      if (closed.aborted) return;
      await Promise.all([...this.#deferred].slice(0, AT_ONCE).map(([key, template]) => {
        this.#deferred.delete(key);
        return this.#check(key, template).catch((error) => closed.aborted || report(error, "a write may have missed its key in a scope"));
      }));
    }
    this.#isRetrying = false;
  }

  /** None if a scope has no token: its next one names no key of today. @param {Template} template @returns {Promise<string | undefined>} */
  async #presentName(template) {
    const parts = await Promise.all(template.map(async (part) => {
      if (typeof part === "string") return part;
      const scope = await this.#presentName(part.scope);
      return scope === undefined ? undefined : this.#read(scope);
    }));
    return parts.includes(undefined) ? undefined : parts.join("");
  }

  /** The writes of one batch share a read. @param {string} scope */
  #read(scope) {
    const reading = this.#unsent.get(scope) ?? Promise.resolve().then(() => {
      this.#unsent.delete(scope);
      return this.#ask(scope);
    });
    this.#unsent.set(scope, reading);
    return reading;
  }

  /** @param {string} scope @param {(string | number | Buffer)[][]} writes What is done before the read. */
  async #ask(scope, ...writes) {
    const { remote, words, learned } = this.#parts;
    if (!remote.breakerOf(scope).admits(performance.now())) throw new Error("the cluster doesn't answer");
    const replies = await remote.send(scope, (client) => transact(client, ...writes, ["get", nameOf(scope)]), { isRead: true });
    const token = words.decodeKnown(scope, replies.at(-1));
    learned(scope, token);
    return token;
  }
}
