// Values that were loaded without the cluster: this process reads them during the outage, and stores them afterwards.
//
// Such a value is as fresh as the start of its load, and ends with any change of its key from then on. It is stored only where the key
// is absent and the log shows no change. They are kept apart from deferred writes (recovery.js), which they must never displace.
import { setTimeout as sleep } from "node:timers/promises";
import { LRUCache } from "lru-cache";
import { isRefused } from "./errors.js";
import { nameOf, slotOf } from "./keys.js";
import { readAt } from "./position.js";

/** As for deferred writes: the longest wait, and the size of all. */
const MAX_AGE_MS = 600_000;
const MAX_BYTES = 64 << 20;
/** They are looked at so often, and so many are stored at once. */
const LOOKS_MS = 100;
const AT_ONCE = 256;

/**
 * A load that began `since`, while `log` reported its key's changes. It has a `text` once it has ended. `absent` is the version of the
 * absent key, and when the cluster had said so.
 * @typedef {{ since: number, log?: import("./l1.js").Log, mayStore: boolean, value?: unknown, text?: string, until: number, retryAt: number,
 *   absent?: { version: string, at: number } }} Load
 */

/**
 * `mayStore`: whether other processes may get a key's loaded value. `forget`: what else this process knows of a key is older.
 * @typedef {{ remote: import("./remote.js").Remote, follower: import("./follower.js").Follower, closed: AbortSignal,
 *   mayStore(key: string): boolean, forget(key: string): void, report: import("./errors.js").Report,
 *   values: import("./written_values.js").WrittenValues, store: import("./writer.js").Writer["storeLoaded"] }} Parts
 */

export class DeferredLoads {
  /** @type {LRUCache<string, Load> | undefined} */
  #loads;
  #limits;
  #parts;
  #isStoring = false;

  /** @param {Record<"maxIntents" | "maxStalenessMs" | "staleForMs", number>} limits @param {Parts} parts */
  constructor(limits, parts) {
    this.#limits = limits;
    this.#parts = parts;
  }

  get size() {
    return this.#loads?.size ?? 0;
  }

  /** How many wait to be stored. */
  get waiting() {
    return [...(this.#loads?.values() ?? [])].filter(({ mayStore, text }) => mayStore && text !== undefined).length;
  }

  /**
   * To be called before the loader, so that no change is missed. The function that it returns takes the loader's result.
   * @param {string} key @param {import("./content.js").Content} content @returns {(value: unknown, ttlMs: number) => void}
   */
  begin(key, content) {
    const { follower, forget, mayStore, report } = this.#parts;
    const loads = (this.#loads ??= new LRUCache({ maxSize: MAX_BYTES, sizeCalculation: ({ text = "" }, id) => 1 + id.length + 2 * text.length }));
    const [since, log] = [performance.now(), follower.logAt(key)];
    const load = { since, log, mayStore: log !== undefined && mayStore(key), until: since + MAX_AGE_MS, retryAt: 0 };
    loads.set(key, load);
    if (loads.size > this.#limits.maxIntents) loads.pop();
    return (value, ttlMs) => {
      if (loads.peek(key) !== load) return;
      try {
        const text = content.encode(value);
        loads.set(key, { ...load, text, value: content.decode(key, text), until: performance.now() + ttlMs });
      } catch (error) {
        return report(error, "a value was not cached");
      }
      forget(key);
      this.#storeAll();
    };
  }

  /** What may stand in for the cluster's value. @param {string} key @param {number} now */
  find(key, now, staleForMs = this.#limits.staleForMs) {
    const load = this.#loads?.get(key);
    if (load?.text === undefined) return undefined;
    const verifiedAt = Math.max(load.since, load.log?.verifiedAt ?? -Infinity);
    return now < Math.min(load.until, verifiedAt + this.#limits.maxStalenessMs) + staleForMs ? load : undefined;
  }

  /** The key has changed, or something newer is known of it. @param {string} key */
  drop(key) {
    this.#loads?.delete(key);
  }

  /** @param {(key: string) => boolean} isNamed */
  dropAll(isNamed) {
    for (const key of [...(this.#loads?.keys() ?? [])]) if (isNamed(key)) this.drop(key);
  }

  async #storeAll() {
    const { remote, closed, report } = this.#parts;
    if (this.#isStoring) return;
    this.#isStoring = true;
    while (this.#loads?.size) {
      await sleep(LOOKS_MS, undefined, { ref: false });
      if (closed.aborted) break;
      const [now, storing] = [performance.now(), /** @type {Promise<void>[]} */ ([])];
      for (const [key, load] of [...this.#loads.entries()]) {
        if (storing.length === AT_ONCE) break;
        if (now >= Math.min(load.until, load.since + MAX_AGE_MS)) this.#lapse(key, load, now);
        else if (load.text !== undefined && !load.log?.breaker.isDown && remote.breakerOf(key).admits(now)) {
          storing.push(this.#store(key, load).catch((error) => {
            if (!isRefused(error)) return; // it is tried again
            this.#end(key, load);
            report(error, "a value was not cached");
          }));
        }
      }
      await Promise.all(storing);
    }
    this.#isStoring = false;
  }

  /** Takes the next step: reads the key's version, or writes once the log has been read past that. @param {string} key @param {Load} load */
  async #store(key, load) {
    const { remote, follower, forget, mayStore } = this.#parts;
    const [name, { absent, log, text = "", until }] = [nameOf(key), load];
    if (!absent) {
      const commands = [["exists", name], ["call", "version", name]];
      const { history, replies } = await remote.send(key, (client) => readAt(client, slotOf(key), ...commands), { isRead: true });
      if (!load.mayStore || Number(replies[0]) || follower.logOf(history, key) !== log) return this.#end(key, load);
      load.absent = { version: replies[1], at: performance.now() };
      log?.need(load.absent.at);
      return;
    }
    if (!log || follower.logAt(key) !== log || !mayStore(key)) return this.#end(key, load);
    if (log.verifiedAt < absent.at) return;
    const ttlMs = Math.max(Math.ceil(until - performance.now()), 1);
    const stored = await this.#parts.store(key, absent.version, text, ttlMs);
    this.#end(key, load);
    if (stored) forget(key);
  }

  /** An expired value is not stored any more, and stays as the key's last one. @param {string} key @param {Load} load @param {number} now */
  #lapse(key, { text, until, log }, now) {
    this.drop(key);
    if (text !== undefined && log && now >= until) this.#parts.values.lapsed(key, text, until, log);
  }

  /** @param {string} key @param {Load} load */
  #end(key, load) {
    if (this.#loads?.peek(key) === load) this.drop(key);
  }
}
