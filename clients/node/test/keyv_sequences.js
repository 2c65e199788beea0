// Calls that are made together must have the results, and leave the value, that they have when each is awaited. The calls come through
// Keyv, directly on its store, or both. tests/clients/keyv runs this under Keyv 6 and in bundles too.
import assert from "node:assert/strict";

/** @typedef {Record<string, (value: string) => Promise<unknown>>} Calls */

const READS = /\.(get|has|mget|ttl)/;

/** The methods that Keyv and its store have in common, all for one key. @returns {Calls} */
export function callsOf(label, target, key = "a", encode = (value) => value) {
  return {
    [`${label}.get`]: () => target.get(key),
    [`${label}.getMany`]: () => target.getMany([key]),
    [`${label}.has`]: () => target.has(key),
    [`${label}.hasMany`]: () => target.hasMany([key]),
    [`${label}.set`]: (value) => target.set(key, encode(value), undefined),
    [`${label}.setMany`]: (value) => target.setMany([{ key, value: encode(value), ttl: undefined }]),
    [`${label}.delete`]: () => target.delete(key),
    [`${label}.deleteMany`]: () => target.deleteMany([key]),
    [`${label}.clear`]: () => target.clear(),
  };
}

/** Arguments that look exactly like Keyv's, with its default serializer and without one. */
export const asText = (value) => JSON.stringify({ value });
export const asObject = (value) => ({ value, expires: undefined });

export const pairsOf = (first, second = first) => Object.keys(first).flatMap((one) => Object.keys(second).map((other) => [one, other]));

/** Sequences that are the same in every run. */
export function sequencesOf(calls, count, length) {
  const names = Object.keys(calls);
  let state = 1;
  const next = () => names[(state = (state * 48_271) % 2_147_483_647) % names.length];
  return Array.from({ length: count }, () => Array.from({ length }, next));
}

/** Whether a sequence has a direct read somewhere after a write through Keyv, which Keyv 6 does not keep in order. */
export function readsBehindKeyv(names) {
  const write = names.findIndex((name) => !name.startsWith("store.") && !READS.test(name));
  return write >= 0 && names.slice(write).some((name) => name.startsWith("store.") && READS.test(name));
}

/** @param {Calls} calls @param {string[][]} sequences Names of calls. The first `set` and `get` among `calls` prepare and check the key. */
export async function assertInOrder(calls, sequences) {
  const [set, get] = [".set", ".get"].map((end) => calls[Object.keys(calls).find((name) => name.endsWith(end))]);
  const wrong = [];
  for (const names of sequences) {
    await set("old");
    const awaited = [];
    for (const [at, name] of names.entries()) awaited.push(await calls[name](`value ${at}`));
    const expected = JSON.stringify([...awaited, await get()]);
    await set("old");
    const together = await Promise.all(names.map((name, at) => calls[name](`value ${at}`)));
    const found = JSON.stringify([...together, await get()]);
    if (found !== expected) wrong.push(`${names.join(", ")}: ${found} instead of ${expected}`);
  }
  assert.ok(sequences.length > 0);
  assert.equal(wrong.length, 0, `${wrong.length} of ${sequences.length}, such as\n${wrong.slice(0, 5).join("\n")}`);
}
