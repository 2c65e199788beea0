// The options of a cache, with their defaults.
import { hostname } from "node:os";
import { MAX_PREFIXES } from "./hearing.js";

/** @import { Options } from "../index.js" */

const DEFAULTS = {
  maxEntries: 10_000,
  maxBytes: 64 << 20,
  maxStalenessMs: 2_000,
  ttlMs: 300_000,
  absentTtlMs: 30_000,
  staleForMs: 0,
  softTimeoutMs: 100,
  hardTimeoutMs: 5_000,
  loadSoftTimeoutMs: Infinity,
  loadHardTimeoutMs: Infinity,
  refreshAt: 1,
  leaseMs: 5_000,
  maxIntents: 10_000,
  newestWins: false,
  decodeLoaded: false,
  codec: { encode: JSON.stringify, decode: JSON.parse },
};

/** @typedef {ReturnType<typeof settingsOf>} Settings */

/** @param {Options | null} options */
export function settingsOf(options) {
  const given = /** @type {Options} */ (Object.fromEntries(Object.entries(options ?? {}).filter(([, value]) => value !== undefined)));
  if (given.prefixes !== undefined) checkPrefixes(given.prefixes);
  return { ...DEFAULTS, name: `${hostname()}:${process.pid}`, ...given };
}

/** @param {unknown} prefixes */
function checkPrefixes(prefixes) {
  if (!Array.isArray(prefixes) || !prefixes.every((prefix) => typeof prefix === "string" || prefix instanceof Uint8Array)) {
    throw new TypeError("prefixes must be an array of strings or bytes");
  }
  if (prefixes.length > MAX_PREFIXES) throw new RangeError(`at most ${MAX_PREFIXES} prefixes are allowed, not ${prefixes.length}`);
}
