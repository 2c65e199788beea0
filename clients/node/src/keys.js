// A key is its bytes. The cache knows it by an *id*: a string that is equal for two keys exactly if their bytes are.
//
// The id of valid UTF-8 is its text. In the id of other bytes, each byte from 0x80 on is a lone surrogate, which no text contains.
/// <reference lib="es2024.string" />
import { isUtf8 } from "node:buffer";
import calculateSlot from "cluster-key-slot";

/** @import { Key } from "../index.js" */

export const SLOTS = 16_384;
const LOW_SURROGATES = 0xdc00;

/** @param {Key} key @returns {string} */
export function idOf(key) {
  if (typeof key === "string") return key.isWellFormed() ? key : key.toWellFormed(); // as Node encodes it for the socket
  if (!(key instanceof Uint8Array)) return idOf(String(key));
  const bytes = Buffer.from(key.buffer, key.byteOffset, key.length);
  if (isUtf8(bytes)) return bytes.toString();
  return bytes.toString("latin1").replace(/[\x80-\xff]/g, (byte) => String.fromCharCode(LOW_SURROGATES + byte.charCodeAt(0)));
}

/** What to send for an id. Latin-1 keeps the low byte of each character. @param {string} id */
export const nameOf = (id) => (id.isWellFormed() ? id : Buffer.from(id, "latin1"));

/** @param {Key} key */
export const bytesOf = (key) => Buffer.from(key instanceof Uint8Array ? key : String(key));

/** Concatenates; text stays text. @param {Key[]} parts */
export function join(...parts) {
  if (parts.length === 2 && typeof parts[0] === "string" && typeof parts[1] === "string") return parts[0] + parts[1]; // as for most hits
  return parts.some((part) => part instanceof Uint8Array) ? Buffer.concat(parts.map(bytesOf)) : parts.join("");
}

/** The id of a key behind a client's `keyPrefix`. @param {string | Buffer} prefix @param {Key} key */
export const idUnder = (prefix, key) => idOf(prefix === "" ? key : join(prefix, key));

/** The application's name for an id; none if it lacks the prefix. @param {string | Buffer} prefix @param {string} id */
export function nameUnder(prefix, id) {
  if (!prefix) return nameOf(id);
  const bytes = bytesOf(nameOf(id));
  const start = bytesOf(prefix);
  return start.equals(bytes.subarray(0, start.length)) ? nameOf(idOf(bytes.subarray(start.length))) : undefined;
}

/** Each key once, in the order of their bytes. @param {Key[]} keys @returns {Key[]} */
export function distinctInOrder(keys) {
  const ids = [...new Set(Array.from(keys).map(idOf))];
  // Without surrogates, UTF-16 sorts as UTF-8 does.
  if (!ids.some((id) => /[\ud800-\udfff]/.test(id))) return ids.sort();
  return ids.map(nameOf).sort((one, other) => bytesOf(one).compare(bytesOf(other)));
}

/** @param {string} id */
export const hasHashTag = (id) => /^[^{]*\{[^}]+\}/.test(id);

/** CRC-16/XMODEM, continued from `crc`. @param {Buffer} bytes */
function checksum(bytes, crc = 0) {
  for (const byte of bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc;
}

/** @param {string} id */
export function slotOf(id) {
  // If the first braces are empty, the whole key counts; cluster-key-slot looks on for a tag.
  return /^[^{]*\{\}/.test(id) ? checksum(bytesOf(nameOf(id))) % SLOTS : calculateSlot(nameOf(id));
}

/** Slot to a short text that lies in it. @type {string[]} */
const tags = [];
let tried = 0;

/** A hash tag of a slot: `{tag}` in a name puts it there. @param {number} slot */
export function tagOf(slot) {
  for (; tags[slot] === undefined; tried++) tags[calculateSlot(String(tried))] ??= String(tried);
  return tags[slot];
}

/** An id in `slot` that begins with `start`; none if its hash tag lies elsewhere. @param {number} slot @param {string} start */
export function idInSlot(slot, start) {
  if (hasHashTag(start)) return slotOf(start) === slot ? start : undefined;
  if (!start.includes("{")) return `${start}{${tagOf(slot)}}`;
  // No tag can follow, so the whole name counts. Five letters from @ to O reach every slot.
  const crc = checksum(bytesOf(nameOf(start)));
  const end = Buffer.alloc(5);
  for (let n = 0; n < 1 << 20; n++) {
    for (let at = 0; at < end.length; at++) end[at] = 0x40 + ((n >> (4 * at)) & 15);
    if (checksum(end, crc) % SLOTS === slot) return start + end.toString();
  }
}

/** @typedef {[first: number, last: number][]} Ranges */

/** @param {Iterable<number>} slots @returns {Ranges} */
export function rangesOf(slots) {
  /** @type {Ranges} */
  const ranges = [];
  for (const slot of Uint16Array.from(new Set(slots)).sort()) {
    const last = ranges.at(-1);
    if (last?.[1] === slot - 1) last[1] = slot;
    else ranges.push([slot, slot]);
  }
  return ranges;
}

/** @param {Ranges} ranges */
export function* slotsIn(ranges) {
  for (const [first, last] of ranges) for (let slot = first; slot <= last; slot++) yield slot;
}

/** Reads `0-5461,7`. @param {string} text @returns {Ranges} */
export function parseRanges(text) {
  return text.split(",").filter(Boolean).map((range) => {
    const [first, last = first] = range.split("-").map(Number);
    return [first, last];
  });
}
