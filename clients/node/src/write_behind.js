// Write-behind: the cluster has a value at once, the application's source gets it later, in portions.
//
// What waits lies in the cluster, in the queues of crates/near-cache: its write_behind.rs says how they work and why. Names,
// scripts and values are the same, so either finishes what the other has begun; tests hold that.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { isForbidden, isRefused } from "./errors.js";
import { idOf, join, nameOf, slotOf } from "./keys.js";
import { transact } from "./position.js";
import { within } from "./within.js";

/** @import { Key, Lifetime, Loader, NearCache, Options, Store, WriteBehind as Interface } from "../index.js" */
/** @import { Client } from "./position.js" */

/** Queues of a name. Part of the keys' names, so never another number. */
const QUEUES = 16;
/** Keys that may wait in each; beyond it nothing more is taken, and the writer is told. */
const MAX_WAITING = 10_000;
/** Values that are stored together, at most. */
const PORTION = 256;
/** And their bytes; one that is larger is stored alone. */
const MAX_BYTES = 4 << 20;
/** When so many values have failed alone, the queue's others wait for the next round: other queues wait too. */
const MAX_FAILED = 10;
/** A worker looks at the queues so often; meanwhile a key may change again and is stored once. */
const LOOKS_MS = 200;
/** While all are empty the pause grows, to this share of the time for which they have been, and up to a limit. */
const IDLE_SHARE = 0.1;
const MAX_LOOKS_MS = 2_000;
/** After the source has failed. */
const PAUSE_MS = 500;
/** A portion that the source takes longer for has failed. */
const LONGEST_STORE_MS = 10_000;
/** A queue is a worker's for so long; each portion renews it. If the worker dies, another one goes on then. */
const LEASE_MS = 30_000;
/**
 * What is written, also that a key is removed, stays in the cluster for so long at least: there a worker that stood still finds what
 * it has overtaken.
 */
const SHORTEST_LIFE_MS = 300_000;

export const SCRIPTS = {
  /** KEYS: the key, its queue. ARGV: the key's name there, the value, its time to live, how many may wait. */
  put: `if redis.call('hexists', KEYS[2], ARGV[1]) == 0 and redis.call('hlen', KEYS[2]) >= tonumber(ARGV[4]) then return 0 end
redis.call('set', KEYS[1], ARGV[2], 'px', ARGV[3])
redis.call('hset', KEYS[2], ARGV[1], ARGV[2])
return 1`,
  /** KEYS: a queue's worker. ARGV: who wants to be that, its lease. Gives 0, or the lease's version if the user may read that. */
  take: `#!lua flags=allow-oom
local worker = redis.call('get', KEYS[1])
if worker and worker ~= ARGV[1] then return 0 end
redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2])
local version = redis.pcall('version', KEYS[1])
return version.err and '' or version`,
  /** KEYS: a queue. ARGV: how many bytes are enough, names. What waits under them, up to the one that would be too much. */
  values: `#!lua flags=no-writes,allow-oom
local values, bytes = {}, 0
for n = 2, #ARGV do
  local value = redis.call('hget', KEYS[1], ARGV[n])
  bytes = bytes + #(value or '')
  if n > 2 and bytes > tonumber(ARGV[1]) then break end
  values[n - 1] = value
end
return values`,
  /** KEYS: a queue, its worker. ARGV: who that should be, its lease, whether the source has what follows (1) or may, the lease's version: name, value ... */
  stored: `#!lua flags=allow-oom
local is_ours = redis.call('get', KEYS[2]) == ARGV[1]
local is_current = is_ours and (ARGV[4] == '' or redis.call('version', KEYS[2]) == ARGV[4])
for n = 5, #ARGV, 2 do
  local waiting = redis.call('hget', KEYS[1], ARGV[n])
  if is_current and ARGV[3] == '1' and waiting == ARGV[n + 1] then redis.call('hdel', KEYS[1], ARGV[n]) end
  local last = not is_current and not waiting and redis.call('get', KEYS[1] .. ':' .. ARGV[n])
  if last then redis.call('hset', KEYS[1], ARGV[n], last) end
end
redis.call('set', KEYS[2], is_ours and ARGV[1] or 'nobody', 'px', ARGV[2])
if not is_ours then return 0 end
return ARGV[4] == '' and '' or redis.call('version', KEYS[2])`,
};

/** KEYS: a queue's worker. ARGV: a condition. A script, since ioredis puts no `keyPrefix` before the key of a DELEX. */
const RELEASE = `#!lua flags=allow-oom
return redis.call('delex', KEYS[1], ARGV[1], ARGV[2])`;

/**
 * What is left to be stored of a queue, and how much at once: less after each failure, so that what the source doesn't want
 * ends alone; then it waits for the next round.
 */
export class Round {
  #portion = PORTION;
  /** Values that have failed alone. */
  #failed = 0;

  /** In any order: what is left over isn't always the same. @param {string[]} names @param {() => number} random */
  constructor(names, random) {
    const drawn = names.map((name) => ({ name, lot: random() }));
    this.left = drawn.sort((one, other) => one.lot - other.lot).map(({ name }) => name);
  }

  next() {
    return this.left.splice(0, this.#portion);
  }

  /** @param {string[]} names @param {boolean} isStored */
  tried(names, isStored) {
    if (isStored) {
      this.#portion = Math.min(2 * this.#portion, PORTION);
      return;
    }
    this.#portion = Math.max(names.length >> 1, 1);
    if (names.length > 1) this.left.push(...names);
    else if (++this.#failed === MAX_FAILED) this.left = [];
  }
}

/**
 * What the cache lends: `client` is the application's, `idOf` puts its `keyPrefix` before a key, `closed` is when the cache ends.
 * @typedef {{ client: Client, options: Required<Pick<Options, "ttlMs" | "absentTtlMs" | "hardTimeoutMs">>, content: import("./content.js").Content,
 *   remote: import("./remote.js").Remote, writer: import("./writer.js").Writer, idOf(key: Key): string, closed: AbortSignal,
 *   report: import("./errors.js").Report }} Lent
 */

/** @implements {Interface<any, any>} */
export class WriteBehind {
  #name;
  #cache;
  #lent;

  /** @param {string} name @param {NearCache} cache @param {Lent} lent */
  constructor(name, cache, lent) {
    this.#name = name;
    this.#cache = cache;
    this.#lent = lent;
  }

  /** @param {Key} key @param {any} value @param {Lifetime} [lifetime] */
  async set(key, value, { ttlMs = this.#lent.options.ttlMs } = {}) {
    await this.#put(key, this.#lent.content.encode(value), ttlMs);
  }

  /** @param {Key} key */
  async delete(key) {
    await this.#put(key, "", this.#lent.options.absentTtlMs);
  }

  /** @param {Key} key @param {Loader<any, any>} load @param {Lifetime} [lifetime] */
  async getOrLoad(key, load, lifetime) {
    const { content } = this.#lent;
    const loadNewest = async () => {
      // Not from a replica, which may still have what the source had long ago.
      const [text] = await this.#send([this.#queueOf(key)], (client, [queue]) => transact(client, ["hget", queue, nameOf(idOf(key))]));
      return text === null ? load(key) : content.decode(idOf(key), text);
    };
    // No early refresh: it would end the value before SHORTEST_LIFE_MS, with what a worker that stood still has put in the source.
    return this.#cache.getOrLoad(this.key(key), loadNewest, { ...lifetime, refreshAt: 1 });
  }

  /** @param {Key} key @returns {any} text for text, bytes for bytes */
  key(key) {
    return join(this.#queueOf(key), ":", key);
  }

  /** @param {Store<any, any>} store */
  async run(store) {
    const { closed, report } = this.#lent;
    const own = randomUUID();
    let busyAt = performance.now();
    while (!closed.aborted) {
      for (let number = 0; number < QUEUES && !closed.aborted; number++) {
        const queue = this.#queue(number);
        try {
          const names = await this.#send([queue], (client, [name]) => client.hkeysBuffer(name));
          if (!names.length) continue;
          await this.#empty(queue, new Round(names.map(idOf), Math.random), own, store);
        } catch (error) {
          if (isForbidden(error)) throw error; // after others the next look may do better
          if (isRefused(error)) report(error, `the writes behind ${this.#name} cannot be fetched`);
        }
        busyAt = performance.now();
      }
      const pauseMs = Math.min(Math.max(IDLE_SHARE * (performance.now() - busyAt), LOOKS_MS), MAX_LOOKS_MS);
      await sleep(pauseMs, undefined, { signal: closed }).catch(() => {});
    }
  }

  /** @param {Key} key @param {string} text @param {number} ttlMs */
  async #put(key, text, ttlMs) {
    const { writer, idOf: inCluster } = this.#lent;
    const [name, queue] = [this.key(key), this.#queueOf(key)];
    const lifetime = Math.ceil(Math.max(ttlMs, SHORTEST_LIFE_MS));
    const words = [nameOf(idOf(key)), text, lifetime, MAX_WAITING];
    const answer = await writer.evaluate(inCluster(name), { text, ttlMs: lifetime }, SCRIPTS.put, [nameOf(inCluster(queue))], words).catch((error) => {
      throw error?.message?.startsWith("OOM write-behind") ? Object.assign(error, { code: "FULL" }) : error;
    });
    if (isNo(answer)) throw Object.assign(new Error(`${MAX_WAITING} keys of ${queue} wait for the source`), { code: "FULL" });
  }

  /**
   * Sends a request that may be repeated. `ask` is given the names of `keys` for its client.
   * @template T @param {string[]} keys @param {(client: Client, names: (string | Buffer)[]) => Promise<T>} ask
   */
  #send(keys, ask) {
    const { client, remote, options, closed } = this.#lent;
    // A worker still reports its last portion when the cache has closed its own connection.
    if (closed.aborted && remote.prefix) return within("the cluster", ask(client, keys), options.hardTimeoutMs);
    const ids = keys.map(this.#lent.idOf);
    return remote.send(ids[0], (client) => ask(client, ids.map(nameOf)), { isRead: true });
  }

  /** @param {string} script @param {string[]} keys @param {(string | number | Buffer)[]} words @returns {Promise<any>} */
  #evaluate(script, keys, ...words) {
    return this.#send(keys, (client, names) => client.eval(script, names.length, ...names, ...words));
  }

  /** The queue that a key waits in. @param {Key} key */
  #queueOf(key) {
    return this.#queue(slotOf(idOf(key)) % QUEUES);
  }

  /** @param {number} number */
  #queue(number) {
    return `{${this.#name}:${number}}`;
  }

  /** Stores what waits in a queue, unless another worker does. @param {string} queue @param {Round} round @param {string} own @param {Store<any, any>} store */
  async #empty(queue, round, own, store) {
    const { closed } = this.#lent;
    const worker = `${queue}worker`;
    let since = performance.now();
    let version = await this.#evaluate(SCRIPTS.take, [worker], own, LEASE_MS);
    if (isNo(version)) return;
    for (let names = round.next(); names.length && !closed.aborted; names = round.next()) {
      const values = /** @type {(string | null)[]} */ (await this.#evaluate(SCRIPTS.values, [queue], MAX_BYTES, ...names.map(nameOf)));
      round.left.push(...names.splice(Math.max(values.length, 1)));
      // What is gone, or what this version of the application can't read, is left to others.
      const tried = names.flatMap((id, n) => {
        const value = this.#decode(id, values[n] ?? null);
        return value === undefined ? [] : [{ name: nameOf(id), text: values[n] ?? "", value }];
      });
      // Nobody else may be at it before this is stored.
      if (performance.now() - since + LONGEST_STORE_MS >= LEASE_MS) return;
      const isStored = !tried.length || (await this.#hasTaken(store, new Map(tried.map(({ name, value }) => [name, value]))));
      round.tried(names, isStored);
      since = performance.now();
      const report = [own, LEASE_MS, isStored ? 1 : 0, version, ...tried.flatMap(({ name, text }) => [name, text])];
      version = await this.#evaluate(SCRIPTS.stored, [queue, worker], ...report);
      if (isNo(version)) return;
      if (!isStored) await sleep(PAUSE_MS, undefined, { signal: closed }).catch(() => {});
    }
    await this.#evaluate(RELEASE, [worker], ...(version ? ["IFVERSION", version] : ["IFEQ", own]));
  }

  /** Undefined: it is gone, or cannot be read. @param {string} id @param {string | null} text */
  #decode(id, text) {
    try {
      return this.#lent.content.decode(id, text);
    } catch (error) {
      this.#lent.report(error, `a write behind ${this.#name} is left to other workers`);
    }
  }

  /** Whether the source has taken a portion in time. @param {Store<any, any>} store @param {Map<any, any>} portion */
  async #hasTaken(store, portion) {
    const storing = async () => store(portion, AbortSignal.timeout(LONGEST_STORE_MS));
    try {
      await within("the source", storing(), LONGEST_STORE_MS);
      return true;
    } catch (error) {
      this.#lent.report(error, `the source has not stored writes behind ${this.#name}`);
      return false;
    }
  }
}

/** Whether a script has answered 0, which is text for a client with `stringNumbers`. @param {unknown} answer */
const isNo = (answer) => String(answer) === "0";
