// Writes keys and reads them back where the client reads from replicas, which may be a moment behind.
import assert from "node:assert/strict";
import { eventually } from "../../clients/node/test/eventually.js";

const PATIENCE_MS = 5_000;
const KEYS = 20;
const ROUNDS = 20;

/** `set` and `get` of a client. All keys are in one slot, so that `run` can tell by the nodes' figures who answered. */
export async function writeAndRead({ set, get }) {
  for (let round = 0; round < ROUNDS; round++) {
    for (let key = 0; key < KEYS; key++) {
      const [name, value] = [`{read}:${key}`, String(round)];
      assert.equal(await set(name, value), "OK");
      await eventually(async () => (await get(name)) === value, `${name} is ${value}`, PATIENCE_MS, 1);
    }
  }
  console.log("ok - reads what it has written");
}
