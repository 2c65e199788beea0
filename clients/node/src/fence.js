// Fences a write that has left the process: it names the version that its key had during the call, so it cannot land over a later write.
// That takes two round trips, so a write begins with a deadline instead where it can (timed_write.js).
//
// The rules and the script are those of crates/near-cache; docs/internals/near-cache.md explains them.
// Transactions are avoided: a node commits those of one connection one by one, and plain writes together.
import { setTimeout as sleep } from "node:timers/promises";
import { MisdirectedError, isForbidden, isRefused } from "./errors.js";
import { nameOf, slotOf } from "./keys.js";
import { transact } from "./position.js";
import { UnsentError } from "./transport.js";

/** @import { Client } from "./position.js" */

export const FENCE = `-- Stands before a script that writes KEYS[1], and takes its last two arguments: a version, and a deadline or 0.
do
  local deadline, expected = tonumber(ARGV[#ARGV]), ARGV[#ARGV - 1]
  ARGV[#ARGV] = nil
  ARGV[#ARGV] = nil
  local version = expected ~= '' and redis.call('version', KEYS[1])
  if version and version ~= expected then
    -- For a user who may not read the clock, no deadline is ever over.
    local clock = redis.pcall('time')
    local now = clock.err and 0 or clock[1] * 1000 + math.floor(clock[2] / 1000)
    if now >= deadline then return {'fenced', version, now} end
  end
end
`;

/** For a contended key. ARGV of the first: the value, and its time to live. */
const SET = `${FENCE}return redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2])`;
const DEL = `#!lua flags=allow-oom\n${FENCE}return redis.call('del', KEYS[1])`;

/** After so many conflicts the key is contended, and a write also passes until a deadline: otherwise it might never win. */
const MAX_CONFLICTS = 3;
/** The deadline is two round trips and this much after the last conflict. */
const GRACE_MS = 50;

const OVERTAKEN = "a later write of the key has overtaken this one";

/** @typedef {(string | number | Buffer)[]} Words */

/**
 * What a request has done. `from` is the version that it has replaced and `version` the key's afterwards, if known. `now` is the
 * cluster's clock at a conflict, and `reply` a script's.
 * @typedef {{ isWritten: boolean, from?: string, version?: string, now?: number, reply?: any }} Outcome
 */

/**
 * Is given each request that may write: its `reply`, however late, and how the `wait` for that ends.
 * @typedef {(reply: Promise<Outcome>, wait: Promise<unknown>) => void} Observer
 */

/** The requests of one write. */
export class FencedWrite {
  #remote;
  #key;
  #name;
  #until;
  #observe;
  /** When the last request began. */
  sentAt = 0;
  /** If so, no request that writes is sent any more (successors.js). */
  isFollowed = () => false;
  /** If so, a request that a node has turned away is not sent to another. */
  isSuperseded = () => false;

  /** @param {import("./remote.js").Remote} remote @param {string} key @param {number} until Its caller waits so long. @param {Observer} [observe] */
  constructor(remote, key, until, observe) {
    this.#remote = remote;
    this.#key = key;
    this.#name = nameOf(key);
    this.#until = until;
    this.#observe = observe;
  }

  /** @param {string} text @param {number} ttlMs */
  set(text, ttlMs) {
    // With its option repeated a SET is never an early fill: recovery counts on every acknowledged write being in the log.
    const unfenced = (/** @type {Client} */ client) => client.call("set", this.#name, text, "PX", ttlMs, "PX", ttlMs);
    return this.#replace((from) => this.setVersion(from, text, ttlMs), [SET, [], [text, ttlMs]], unfenced);
  }

  /** Removes the key and its lease. */
  async delete() {
    /** @param {Client} client */
    const endLease = (client) => this.#remote.endLease(client, this.#key);
    /** @param {string} from */
    const conditional = (from) => this.#writeRepeatable(async (client) => (await Promise.all([this.#remove(client, from), endLease(client)]))[0])
      // The script needs neither free memory nor the right to these commands.
      .catch((error) => (isRefused(error) ? { isWritten: false } : Promise.reject(error)));
    await this.#replace(conditional, [DEL, [], []], (client) => Promise.all([client.del(this.#name), endLease(client)]));
  }

  /** Sets the key only if it has this version. @param {string} from @param {string} text @param {number} ttlMs */
  setVersion(from, text, ttlMs) {
    return this.#writeRepeatable(async (client) => {
      const reply = await client.call("set", this.#name, text, "PX", ttlMs, "IFVERSION", from);
      return { isWritten: reply !== null, from };
    });
  }

  /** The same in a transaction with `also`, which is done in any case. @param {string} from @param {string} text @param {number} ttlMs @param {Words[]} also */
  setTogether(from, text, ttlMs, also) {
    const set = ["set", this.#name, text, "PX", ttlMs, "IFVERSION", from];
    return this.#writeRepeatable(async (client) => {
      const [reply, version] = await transact(client, set, ["call", "version", this.#name], ...also);
      return { isWritten: reply !== null, from, version };
    });
  }

  /** Removes the key unless it has got another value since this version, and says whether it is gone. @param {string} from */
  async deleteVersion(from) {
    const { isWritten } = await this.#writeRepeatable((client) => this.#remove(client, from).catch(async (error) => {
      if (!isRefused(error) || !isAbsent(from)) throw error;
      const version = ["call", "version", this.#name];
      const [, before, , after] = await transact(client, ["exists", this.#name], version, ["call", "delex", this.#name, "IFVERSION", from], version);
      return { isWritten: before !== after, from, version: after };
    }));
    return isWritten;
  }

  /**
   * An absent key is removed too, which stops the writes and loads that saw it so. DELEX would answer 0 whether or not it passes, and
   * might fail for a neighbour's removal.
   * @param {Client} client @param {string} from @returns {Promise<Outcome>}
   */
  async #remove(client, from) {
    const reply = await (isAbsent(from) ? client.set(this.#name, "", "PXAT", 1, "NX") : callOn(client, "delex", this.#key, "IFVERSION", from));
    return { isWritten: reply === "OK" || Number(reply) === 1, from };
  }

  /** Runs a script that writes the key, and gives its reply. @param {string} script @param {Words} otherKeys @param {Words} words */
  async evaluate(script, otherKeys, words) {
    return this.#evaluate(FENCE + script, otherKeys, words, await this.#version(), 0);
  }

  /** @template T @param {(client: Client) => Promise<T>} ask */
  read(ask) {
    return this.#send(ask, true);
  }

  /** The key's value, and the version that has it. @returns {Promise<{ text: string | null, version: string }>} */
  async inspect() {
    const [text, version] = await this.read((client) => transact(client, ["get", this.#name], ["call", "version", this.#name]));
    return { text, version };
  }

  /**
   * Writes by a conditional command, a contended key by a script, and without a fence if the user may not run these.
   * @param {(from: string) => Promise<Outcome>} conditional @param {[script: string, otherKeys: Words, words: Words]} scripted
   * @param {(client: Client) => Promise<unknown>} unfenced
   */
  async #replace(conditional, scripted, unfenced) {
    let version = await this.#version();
    try {
      for (let conflicts = 0; version; conflicts++) {
        if (conflicts === MAX_CONFLICTS - 1) return void (await this.#evaluate(...scripted, version, conflicts));
        const outcome = await conditional(version);
        if (outcome.isWritten) return;
        version = await this.#version();
      }
    } catch (error) {
      if (!isForbidden(error)) throw error;
    }
    await this.write((client) => unfenced(client).then(() => ({ isWritten: true })));
  }

  /** Empty if the user may not ask. @returns {Promise<string>} */
  async #version() {
    if (this.isFollowed()) throw new UnsentError(OVERTAKEN);
    try {
      return await this.read((client) => versionOf(client, this.#key));
    } catch (error) {
      if (isRefused(error) && !(error instanceof MisdirectedError)) return "";
      throw error;
    }
  }

  /** @param {string} script @param {Words} otherKeys @param {Words} words @param {string} version @param {number} conflicts */
  async #evaluate(script, otherKeys, words, version, conflicts) {
    for (let deadline = 0, overAt = 0; ; ) {
      /** @param {Client} client @returns {Promise<Outcome>} */
      const ask = async (client) => {
        const reply = /** @type {any} */ (await client.eval(script, 1 + otherKeys.length, this.#name, ...otherKeys, ...words, version, deadline));
        if (reply?.[0] === "fenced") return { isWritten: false, version: reply[1], now: Number(reply[2]) };
        return { isWritten: true, reply };
      };
      const outcome = await (deadline || !version ? this.write(ask) : this.#writeRepeatable(ask)).catch(async (error) => {
        // The caller is told of a failure only when the request can no longer pass.
        if (deadline && !isRefused(error)) await sleep(Math.max(overAt - performance.now(), 0));
        throw error;
      });
      if (outcome.isWritten) return outcome.reply;
      version = outcome.version ?? "";
      const grace = Math.ceil(2 * (performance.now() - this.sentAt)) + GRACE_MS;
      if (++conflicts >= MAX_CONFLICTS) [deadline, overAt] = [(outcome.now ?? 0) + grace, performance.now() + grace];
    }
  }

  /**
   * Repeats a request with the same version if its connection breaks. A conflict then may be with its own first copy, and a later
   * write may have followed that, so the outcome stays unknown.
   * @param {(client: Client) => Promise<Outcome>} ask
   */
  #writeRepeatable(ask) {
    return this.write(ask).catch(async (error) => {
      if (isRefused(error) || error instanceof UnsentError) throw error;
      const outcome = await this.write(ask).catch(() => undefined);
      if (outcome?.isWritten) return outcome;
      throw error;
    });
  }

  /** @param {(client: Client) => Promise<Outcome>} ask */
  write(ask) {
    if (this.isFollowed()) return Promise.reject(new UnsentError(OVERTAKEN));
    /** @type {Promise<Outcome> | undefined} */
    let reply;
    const wait = this.#send((client) => (reply = ask(client)), false);
    if (reply) this.#observe?.(reply, wait);
    return wait;
  }

  /** @template T @param {(client: Client) => Promise<T>} ask @param {boolean} isRead */
  #send(ask, isRead) {
    this.sentAt = performance.now();
    const timeoutMs = Math.round(this.#until - this.sentAt);
    if (timeoutMs <= 1) return Promise.reject(new UnsentError("the cluster has not answered within the time of a write"));
    this.#remote.gather(this.#key);
    return this.#remote.send(this.#key, ask, { isRead, once: !isRead, isSuperseded: isRead ? undefined : this.isSuperseded, timeoutMs });
  }
}

/** @param {string} version */
const isAbsent = (version) => version.includes("-absent-");

/** @param {Client} client @param {string} key @returns {Promise<string>} */
export const versionOf = (client, key) => callOn(client, "version", key);

/**
 * ioredis finds no key in a command that it doesn't know, so it is told the slot.
 * @param {Client} client @param {string} name @param {string} key @param {Words} words
 */
function callOn(client, name, key, ...words) {
  const sendCommand = (/** @type {any} */ command) => client.sendCommand(Object.assign(command, { slot: slotOf(key) }));
  return /** @type {any} */ (client.call).call({ options: client.options, sendCommand }, name, nameOf(key), ...words);
}
