// Entries for Next.js, with tags. An entry's tags are known only once it has been rendered, so they cannot be part of its key's name as
// in a scope. Each tag is a key that holds a token, an entry holds the tokens of its tags, and it is valid while all of them match.
// A tag that was evicted matches nothing.
//
// Tokens are read after the render, so a tag that was revalidated during it would look current. Such an entry is not stored.
//
// A revalidation with a profile only makes entries stale. So a tag has a second key, which only an immediate expiry changes: an entry
// whose first token is outdated is stale while its second matches. Both kinds write only new tokens, so neither can undo the other.
import { randomUUID } from "node:crypto";
import { deserialize, serialize } from "node:v8";
import { LRUCache } from "lru-cache";
import { adapterOrderOf } from "./adapter_order.js";
import { accept } from "./drain.js";
import { History } from "./next_history.js";

/** @import { NearCache } from "../index.js" */
/**
 * `at`: when it was revalidated, by its writer's clock; 0: not since the key was created, nor after `quietSince`.
 * `staleUntil`: how long older entries may still be served; 0 after an immediate expiry.
 * @typedef {{ token: string, at: number, quietSince?: number, staleUntil?: number }} Tag
 */
/** @typedef {{ token: string | undefined, seenAt: number, changedAt: number, staleUntil: number }} Seen A tag as this process last read it. */
/** @typedef {[tag: string, token: string, expiryToken?: string]} Tokens */
/** @typedef {{ tokens: Tokens[], began: number, data: string }} Stored */
/** @typedef {"fresh" | "stale" | "expired"} State */
/** @typedef {{ value: any, state: State }} Found */
/** `hasGivenUp`: its time is over, and the write has been reported as failed. @typedef {{ hasGivenUp: boolean }} Caller */

/** Tags whose last change this process remembers. For others, only the writer's clock tells when it was. */
const MAX_SEEN = 50_000;

/** The name of a tag's second key. @param {string} tag */
const expiryOf = (tag) => `_N_T_expiry:${tag}`;

/** Tags with this prefix stand for paths, which are revalidated without a profile. @param {string} tag */
const canBeStale = (tag) => !tag.startsWith("_N_T_");

/** @param {string[]} tags */
const withExpiries = (tags) => [...tags, ...tags.filter(canBeStale).map(expiryOf)];

/** @param {State[]} states @returns {State} */
const worstOf = (states) => (states.includes("expired") ? "expired" : states.includes("stale") ? "stale" : "fresh");

export class Entries {
  #cache;
  #name;
  #ttlMs;
  #now;
  #order;
  /** @type {LRUCache<string, Seen>} */
  #seen = new LRUCache({ max: MAX_SEEN });

  /** @param {NearCache} cache @param {{ name: string, ttlMs: number, now: () => number }} options */
  constructor(cache, { name, ttlMs, now }) {
    this.#cache = cache;
    this.#name = name;
    this.#ttlMs = ttlMs;
    this.#now = now;
    this.#order = adapterOrderOf(cache);
    this.history = new History(cache, { name, now });
  }

  /**
   * A private copy of the value, and its state by its own tags and the reader's.
   * @param {string} key @param {string[]} readerTags @returns {Promise<Found | undefined>}
   */
  async find(key, readerTags) {
    // The reader's tags are read on a miss too: `set` then notices a change of theirs without any other machine's clock.
    const [found, ofReader] = await Promise.all([this.#get(`${this.#name}:${key}`), Promise.all(readerTags.map((tag) => this.#read(tag)))]);
    if (!found) return undefined;
    const { tokens, began, data } = /** @type {Stored} */ (found);
    const states = await Promise.all(tokens.map((ofTag) => this.#stateOf(ofTag)));
    const isOwn = (/** @type {number} */ n) => tokens.some(([tag]) => tag === readerTags[n]);
    if (ofReader.some(({ changedAt }, n) => changedAt >= began && !isOwn(n))) states.push("expired");
    return { value: deserialize(Buffer.from(data, "base64")), state: worstOf(states) };
  }

  /** @param {string[]} tags */
  async createTags(tags) {
    await Promise.all(withExpiries(tags).map((name) => this.#create(name)));
  }

  /** The state of something that was rendered after `time` and holds no tokens. @param {number} time @param {string[]} tags */
  async stateSince(time, tags) {
    const isQuiet = async (/** @type {string} */ name) => {
      const { at, quietSince } = (await this.#get(this.#tagKey(name))) ?? (await this.#create(name));
      return (at || (quietSince ?? (await this.history.quietSince(name)) ?? Infinity)) <= time;
    };
    return worstOf(await Promise.all(tags.map(async (tag) => {
      if (await isQuiet(tag)) return "fresh";
      return (await this.#read(tag)).staleUntil > this.#now() && (await isQuiet(expiryOf(tag))) ? "stale" : "expired";
    })));
  }

  /**
   * @param {string} key @param {unknown} value
   * @param {{ tags: string[], began: number, expire?: number, caller?: Caller }} about `began`: before the render read anything. `expire`: in seconds.
   */
  async set(key, value, { tags, began, expire = Infinity, caller }) {
    const ttlMs = Math.min(Math.ceil(expire * 1_000), this.#ttlMs);
    if (ttlMs <= 0) return;
    // Not JSON: values hold Buffers and Maps.
    const data = serialize(value).toString("base64");
    const name = `${this.#name}:${key}`;
    await this.#writeInOrder([name], Promise.all(tags.map((tag) => this.#tokensOf(tag, began))), async (tokens, hold) => {
      if (tokens.includes(undefined)) return;
      const stored = { tokens, began, data };
      await (caller?.hasGivenUp ? hold(this.#setLate(name, stored, ttlMs)) : this.#cache.set(name, stored, { ttlMs }));
    });
  }

  /**
   * A write that has been reported as failed overwrites nothing: another server may have stored a newer render since. What it finds
   * may also be the entry that it was to replace, so that is removed.
   * @param {string} name @param {unknown} stored @param {number} ttlMs
   */
  async #setLate(name, stored, ttlMs) {
    const { source } = await this.#cache.read(name, async () => stored, { ttlMs, refreshAt: 1 });
    if (source !== "loader") await this.#cache.delete(name);
  }

  /**
   * Fails unless the cluster has the revalidation: until then the other servers go on serving the old entries.
   * @param {string[]} tags @param {{ expire?: number }} [profile] `expire`: for how many seconds stale entries may be served.
   */
  async revalidate(tags, profile) {
    const staleMs = profile ? Math.min((profile.expire ?? Infinity) * 1_000, this.#ttlMs) : 0;
    const names = withExpiries(tags);
    const keys = names.map((name) => this.#tagKey(name));
    const outcomes = await (staleMs > 0
      ? this.#writeInOrder(keys, this.#missedExpiries(tags), (missed) => this.#replaceTokens([...tags, ...missed], staleMs))
      : accept(this.#cache, this.#order.run({ names: keys }, () => this.#replaceTokens(names, 0))));
    if (outcomes.includes("later")) throw new Error(`the cluster has not confirmed the revalidation of ${tags.join(", ")}; this process keeps trying`);
  }

  /** @param {string[]} names @param {number} staleMs */
  #replaceTokens(names, staleMs) {
    const at = this.#now();
    return Promise.all(names.flatMap((name) => {
      const tag = { token: randomUUID(), at, staleUntil: staleMs > 0 && canBeStale(name) ? at + staleMs : 0 };
      return [this.#cache.set(this.#tagKey(name), tag, { ttlMs: this.#ttlMs }), this.history.record(name, at)];
    }));
  }

  /**
   * Writes keys once `reading` has ended. Later calls for these keys wait until the cache has the write, and for what `write` gives to
   * `hold` at once.
   * @template T, R @param {string[]} keys @param {Promise<T>} reading
   * @param {(read: T, hold: (work: Promise<void>) => Promise<void>) => Promise<R>} write
   */
  #writeInOrder(keys, reading, write) {
    reading.catch(() => {}); // the caller gets a failure in its turn
    return accept(this.#cache, this.#order.run({ names: keys }, async (hold) => {
      /** @type {Promise<void> | undefined} */
      let held;
      const started = reading.then((read) => ({ writing: write(read, (work) => (held = work)) }));
      hold(started.then(() => held));
      return (await started).writing;
    }));
  }

  /** Reads a key behind its earlier writes. @param {string} key @returns {Promise<any>} */
  #get(key) {
    return this.#order.isFree(key) ? this.#cache.get(key) : this.#order.run({ names: [key] }, () => this.#cache.get(key));
  }

  /**
   * The adapter's first release expires a tag by its first key alone, and writes no `staleUntil`. Unless the second key changes when
   * that is overwritten, the expired entries return as stale. A tag that cannot be read may be such a one.
   * @param {string[]} tags
   */
  async #missedExpiries(tags) {
    const isMissed = (/** @type {Tag | null | undefined} */ tag) => Boolean(tag?.at) && tag?.staleUntil === undefined;
    const missed = await Promise.all(tags.map((tag) => canBeStale(tag) && this.#cache.get(this.#tagKey(tag)).then(isMissed, () => true)));
    return tags.filter((_, n) => missed[n]).map(expiryOf);
  }

  /** @param {Tokens} tokens @returns {Promise<State>} */
  async #stateOf([tag, token, expiryToken]) {
    const seen = await this.#read(tag);
    if (seen.token === token) return "fresh";
    return expiryToken && seen.staleUntil > this.#now() && (await this.#read(expiryOf(tag))).token === expiryToken ? "stale" : "expired";
  }

  /** What an entry holds of a tag; undefined if the tag has expired since the render began. @param {string} tag @param {number} began */
  async #tokensOf(tag, began) {
    const [seen, expiry] = await Promise.all([this.#readOrCreate(tag), canBeStale(tag) ? this.#readOrCreate(expiryOf(tag)) : undefined]);
    if (seen.changedAt < began) return [tag, seen.token, expiry?.token];
    // Stored as stale. Otherwise a tag that is revalidated during every render would keep the oldest entry in service.
    return seen.staleUntil && expiry && expiry.changedAt < began ? [tag, "", expiry.token] : undefined;
  }

  /** @param {string} tag */
  #tagKey(tag) {
    return `${this.#name}:tag:${tag}`;
  }

  /** @param {string} tag */
  async #read(tag) {
    return this.#note(tag, await this.#get(this.#tagKey(tag)));
  }

  /** @param {string} tag */
  async #readOrCreate(tag) {
    return this.#note(tag, await this.#create(tag));
  }

  /** @param {string} tag @returns {Promise<Tag>} */
  async #create(tag) {
    const create = async () => ({ token: randomUUID(), at: 0, quietSince: await this.history.quietSince(tag) });
    const key = this.#tagKey(tag);
    return /** @type {Tag} */ (await this.#order.run({ names: [key] }, () => this.#cache.getOrLoad(key, create, { ttlMs: this.#ttlMs, refreshAt: 1 })));
  }

  /**
   * For this process a tag changed no earlier than it last read the old token, because until then it served entries under that one,
   * and no later than now, whatever the writer's clock says.
   * @param {string} name @param {Tag | null | undefined} tag
   */
  #note(name, tag) {
    const { token, at = 0, staleUntil = 0 } = tag ?? {};
    const [now, before] = [this.#now(), this.#seen.get(name)];
    let changedAt = before?.changedAt ?? 0;
    if (token !== before?.token) {
      const isCreated = before?.token === undefined && at === 0;
      if (!isCreated) changedAt = Math.max(before?.seenAt ?? 0, Math.min(at, now));
    }
    const seen = { token, seenAt: now, changedAt, staleUntil };
    this.#seen.set(name, seen);
    return seen;
  }
}
