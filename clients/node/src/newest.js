// Newest wins: writes go through a script that keeps a record of each key's last write, and refuses one that was made before it.
//
// Script, record and clock are those of crates/near-cache; docs/internals/near-cache.md defines them.
import { hasHashTag, nameOf } from "./keys.js";

/** @import { FencedWrite } from "./fence.js" */

export const SCRIPT = `-- KEYS: a key, its record. ARGV: time, writer, number, version, time to live (0 removes the key), value.
local clock = redis.call('time')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
if #ARGV == 0 then return {'clock', now} end
local time, writer, number = tonumber(ARGV[1]), ARGV[2], tonumber(ARGV[3])
local version = redis.call('version', KEYS[1])
local record = redis.call('get', KEYS[2]) or ''
local last_time, last_writer, last_number, last_version = record:match('^(%d+) (%x+) (%d+) (%S+)$')
last_time, last_number = tonumber(last_time), tonumber(last_number)
if last_writer == writer then
  if number == last_number and version == last_version then return {'written', now} end
  if number <= last_number then return {'older', now} end
  time = math.max(time, last_time)
elseif last_time and time < last_time and last_time <= now then
  return {'older', now}
end
if version ~= last_version and version ~= ARGV[4] and ARGV[4] ~= 'any' then
  redis.call('del', KEYS[1])
  return {'removed', now}
end
if ARGV[5] == '0' then redis.call('del', KEYS[1]) else redis.call('set', KEYS[1], ARGV[6], 'px', ARGV[5]) end
record = string.format('%.0f %s %s %s', math.min(time, now), writer, ARGV[3], redis.call('version', KEYS[1]))
redis.call('set', KEYS[2], record, 'px', 600000)
return {'written', now}
`;

/** How often a write is sent if each reply says that the clock was behind. */
const MAX_ATTEMPTS = 3;

/** When a write was made by the monotonic clock, and as which of this cache. @typedef {{ at: number, number: number }} Stamp */

/** The name of a key's record, in its slot and under its prefix; some keys can have none. @param {string} key */
export function recordOf(key) {
  if (hasHashTag(key)) return `${key}:newest`;
  return /^[^{}]+$/.test(key) ? `${key}:newest{${key}}` : undefined;
}

/** The cluster's clock, as an offset to a monotonic one. */
export class Clock {
  /** @type {number | undefined} */
  offset;

  /**
   * A request has found the clock at `now`, in whole ms. The offset moves only as far as it must, so a slow reply does no harm.
   * @param {number} now @param {number} sent @param {number} received @returns {number} By how much it has risen.
   */
  hear(now, sent, received) {
    const before = this.offset ?? now + 1 - sent;
    this.offset = Math.min(Math.max(before, now + 1 - received), now + 1 - sent);
    return this.offset - before;
  }

  /** @param {number} at */
  timeOf(at) {
    return Math.max(Math.floor(at + (this.offset ?? 0)), 0);
  }
}

export class Newest {
  #writer;
  #clock = new Clock();
  #writes = 0;

  /** @param {string} writer The cache's id. */
  constructor(writer) {
    this.#writer = writer;
  }

  get knowsClock() {
    return this.#clock.offset !== undefined;
  }

  /** For a write that is made now; none if the key can have no record. @param {string} key @param {number} now */
  stamp(key, now) {
    return recordOf(key) === undefined ? undefined : { at: now, number: ++this.#writes };
  }

  /** @param {FencedWrite} fenced @param {string} key */
  async readClock(fenced, key) {
    this.#hear(fenced, await fenced.read((client) => client.eval(SCRIPT, 2, nameOf(key), nameOf(recordOf(key) ?? key))));
  }

  /**
   * The script of a write, its keys after the first, and its arguments.
   * @param {string} key @param {Stamp} stamp @param {{ text: string | null, ttlMs: number, version: string }} write
   * @returns {Parameters<FencedWrite["evaluate"]>}
   */
  script(key, { at, number }, { text, ttlMs, version }) {
    const words = [this.#clock.timeOf(at), this.#writer, number, version, ...(text === null ? [0, ""] : [ttlMs, text])];
    return [SCRIPT, [nameOf(recordOf(key) ?? key)], words];
  }

  /**
   * Writes `text` for `ttlMs`, or removes the key if it is null. `version`: what the key may be besides what the record says.
   * @param {FencedWrite} fenced @param {string} key @param {Stamp} stamp @param {{ text: string | null, ttlMs: number, version: string }} write
   * @param {unknown} [first] The reply to a first attempt that has been made.
   */
  async write(fenced, key, stamp, write, first) {
    for (let attempt = 1; ; attempt++) {
      const reply = attempt === 1 && first ? first : await fenced.evaluate(...this.script(key, stamp, write));
      const { outcome, risen } = this.#hear(fenced, reply);
      if (outcome !== "older" || risen < 1 || attempt === MAX_ATTEMPTS) return outcome;
    }
  }

  /** @param {FencedWrite} fenced @param {unknown} reply */
  #hear({ sentAt }, reply) {
    const [outcome, now] = /** @type {["written" | "older" | "removed" | "clock", number | string]} */ (reply);
    return { outcome, risen: this.#clock.hear(Number(now), sentAt, performance.now()) };
  }
}
