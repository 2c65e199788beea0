// What time it is at least by each shard's clock, for the deadlines of writes (timed_write.js).
//
// An estimate that is too low only makes a write miss its deadline. One that is too high would let it land after its caller has given up.
import { isRefused } from "./errors.js";
import { nameOf } from "./keys.js";

/** @import { Log } from "./l1.js" */

/** It also fails for a user who may not run what a write with a deadline needs. */
const READ = `#!lua flags=allow-oom
redis.call('version', KEYS[1])
return redis.call('time')`;

/** While a shard is written to, its clock is read so often. */
const READ_MS = 1_000;
const REFUSED_PAUSE_MS = 60_000;
/** A shard's clock may run slower than this machine's by this share, which is the most that NTP slews. */
const DRIFT = 0.0005;
const MAX_AGE_MS = 600_000;

/** The clock showed `time` before `heardAt`. @typedef {{ time: number, heardAt: number, nextReadAt: number }} Reading */

export class ShardClocks {
  #remote;
  /** @type {WeakMap<Log, Reading>} */
  #readings = new WeakMap();

  /** @param {import("./remote.js").Remote} remote */
  constructor(remote) {
    this.#remote = remote;
  }

  /** Undefined if the clock is not known. @param {Log} log @param {number} now */
  earliest(log, now) {
    const reading = this.#readings.get(log);
    if (!reading || now - reading.heardAt > MAX_AGE_MS) return undefined;
    return Math.floor(reading.time + (now - reading.heardAt) * (1 - DRIFT));
  }

  /** Reads the clock of a key's shard in the background, if that is due. @param {Log} log @param {string} key @param {number} now */
  refresh(log, key, now) {
    const reading = this.#readings.get(log) ?? { time: 0, heardAt: -Infinity, nextReadAt: now };
    if (now < reading.nextReadAt || log.breaker.isOpen) return;
    reading.nextReadAt = now + READ_MS;
    this.#readings.set(log, reading);
    this.#read(key, reading);
  }

  /** @param {string} key @param {Reading} reading */
  async #read(key, reading) {
    try {
      const reply = await this.#remote.send(key, (client) => client.eval(READ, 1, nameOf(key)), { isRead: true });
      const [seconds, micros] = /** @type {string[]} */ (reply).map(Number);
      reading.time = seconds * 1000 + micros / 1000;
      reading.heardAt = performance.now();
    } catch (error) {
      reading.heardAt = -Infinity;
      if (isRefused(error)) reading.nextReadAt = performance.now() + REFUSED_PAUSE_MS;
    }
  }
}
