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
/** Names whose last write is remembered. A check may needlessly remove a name that was forgotten. */
const MAX_WRITTEN = 10_000;
const MISSED = "a write may have missed its key in a scope";
const TOKEN = /(?<=@)([0-9a-f]{16})/;

/** A name in parts: text, and in place of each token the name of its scope. @typedef {(string | { scope: Template })[]} Template */
/** `number`: the place of its write among this cache's calls. @typedef {{ template: Template, number: number }} Check */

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
  /** Written names whose tokens could not be read. @type {Map<string, Check>} */
  #deferred = new Map();
  /** @type {Promise<void> | undefined} */
  #retrying;
  /** First attempts, one for each write under way. @type {Set<Promise<unknown>>} */
  #checking = new Set();
  /** Writes that were called while an earlier check was open. @type {LRUCache<string, { number: number, writing: Promise<Sent> }>} */
  #written = new LRUCache({ max: MAX_WRITTEN });
  #calls = 0;

  /** @param {Parts} parts */
  constructor(parts) {
    this.#parts = parts;
    parts.closed.addEventListener("abort", () => {
      if (this.#deferred.size) parts.report(`the cache was closed with ${this.#deferred.size} unchecked`, MISSED, true);
      this.#deferred.clear();
    });
  }

  /** Resolves when no check is left, which in an outage is after `closed`. The caller's time limit must keep the process alive. */
  async finish() {
    while (this.#checking.size || this.#retrying) await Promise.allSettled([...this.#checking, this.#retrying]);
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
    const check = this.#checkOf(key);
    if (!check) return writing;
    if (this.#checking.size || this.#deferred.size) this.#written.set(key, { number: check.number, writing });
    return Promise.all([writing, this.#checkOrDefer(key, check)]).then(together);
  }

  /** Checks the name of a write that has ended, and so may be older than the checks under way. @param {string} key @param {Sent} sent */
  async after(key, sent) {
    const check = this.#checkOf(key);
    return check ? together([sent, await this.#checkOrDefer(key, check)]) : sent;
  }

  /** None for a name without tokens. @param {string} key @returns {Check | undefined} */
  #checkOf(key) {
    const template = key.includes("@") ? this.#templateOf(key, MAX_DEPTH) : [];
    return template.every((part) => typeof part === "string") ? undefined : { template, number: ++this.#calls };
  }

  /** @param {string} key @param {number} depth @returns {Template} */
  #templateOf(key, depth) {
    return key.split(TOKEN).map((part, at) => {
      const scope = at % 2 && depth ? this.#scopes.get(part) : undefined;
      return scope === undefined ? part : { scope: this.#templateOf(scope, depth - 1) };
    });
  }

  /** @param {string} key @param {Check} check @returns {Promise<Sent>} */
  async #check(key, { template, number }) {
    const present = await this.#presentName(template);
    if (present === undefined || present === key) return "now";
    // The removal must not undo a write that was called after this one, unless that fails.
    for (let replaced = number; ; ) {
      const later = this.#written.get(present);
      if (!later || later.number <= replaced) return this.#parts.remove(present);
      const sent = await later.writing.catch(() => undefined);
      if (sent) return sent;
      replaced = later.number;
    }
  }

  /** @param {string} key @param {Check} check @returns {Promise<Sent>} */
  async #checkOrDefer(key, check) {
    const { maxDeferred, report } = this.#parts;
    const checking = this.#check(key, check);
    this.#checking.add(checking);
    try {
      return await checking;
    } catch (error) {
      if (this.#isFinal(error)) throw error;
      const waiting = this.#deferred.get(key);
      if (!waiting && this.#deferred.size >= maxDeferred) report("too many writes wait for the cluster", MISSED, true);
      else if (!waiting || waiting.number < check.number) this.#deferred.set(key, check);
      this.#retrying ??= this.#retry();
      return "later";
    } finally {
      this.#checking.delete(checking);
    }
  }

  /** @param {unknown} error */
  #isFinal(error) {
    const { remote, maxDeferred, closed } = this.#parts;
    return isRefused(error) || !maxDeferred || closed.aborted || remote.client.status === "end";
  }

  async #retry() {
    let hasFailed = true;
    do {
      if (hasFailed) await sleep(RETRY_MS, undefined, { ref: false });
      const due = [...this.#deferred].slice(0, AT_ONCE);
      hasFailed = (await Promise.all(due.map(([key, check]) => this.#checkAgain(key, check)))).includes(false);
    } while (this.#deferred.size);
    this.#retrying = undefined;
  }

  /** Says whether the check has succeeded. It stays deferred meanwhile, so that a close reports it. @param {string} key @param {Check} check */
  async #checkAgain(key, check) {
    const failure = await this.#check(key, check).then(() => undefined, (error) => ({ error }));
    if (this.#deferred.get(key) !== check) return !failure;
    this.#deferred.delete(key);
    if (!failure) return true;
    if (this.#isFinal(failure.error)) this.#parts.report(failure.error, MISSED);
    else this.#deferred.set(key, check); // at the end, so that the checks of other shards get their turn
    return false;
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
