// Calls every pair of Keyv's methods without awaiting the first. tests/clients/keyv runs this under Keyv 6 too.
import assert from "node:assert/strict";

const METHODS = {
  get: (keyv) => keyv.get("a"),
  getMany: (keyv) => keyv.getMany(["a"]),
  has: (keyv) => keyv.has("a"),
  hasMany: (keyv) => keyv.hasMany(["a"]),
  set: (keyv, value) => keyv.set("a", value),
  setMany: (keyv, value) => keyv.setMany([{ key: "a", value }]),
  delete: (keyv) => keyv.delete("a"),
  deleteMany: (keyv) => keyv.deleteMany(["a"]),
  clear: (keyv) => keyv.clear(),
};

const STARTS = {
  absent: (keyv) => keyv.delete("a"),
  written: (keyv) => keyv.set("a", "old"),
  read: (keyv) => keyv.set("a", "old").then(() => keyv.get("a")),
};

/** Both results, and the value that is left, must be the same as when each call is awaited. */
export async function assertPairsKeepOrder(keyv, methods = METHODS, starts = STARTS) {
  const wrong = [];
  for (const [state, prepare] of Object.entries(starts)) {
    for (const [firstName, first] of Object.entries(methods)) {
      for (const [secondName, second] of Object.entries(methods)) {
        await prepare(keyv);
        const awaited = JSON.stringify([await first(keyv, "first"), await second(keyv, "second"), await keyv.get("a")]);
        await prepare(keyv);
        const together = JSON.stringify([...(await Promise.all([first(keyv, "first"), second(keyv, "second")])), await keyv.get("a")]);
        if (together !== awaited) wrong.push(`${state}, ${firstName}, ${secondName}: ${together} instead of ${awaited}`);
      }
    }
  }
  assert.equal(wrong.length, 0, wrong.join("\n"));
}
