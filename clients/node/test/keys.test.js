import assert from "node:assert/strict";
import { test } from "node:test";
import { idInSlot, idOf, nameOf, rangesOf, slotOf } from "../src/keys.js";

test("ids are equal exactly if the bytes are", () => {
  const names = [Buffer.from([0xff]), Buffer.from([0xfe]), Buffer.from([0xc3, 0xa9, 0xff]), "\ufffd", "é"];
  assert.deepEqual(names.map(idOf).map(nameOf), names);
  assert.deepEqual([idOf("\udcff"), idOf(new TextEncoder().encode("é"))], ["\ufffd", "é"]);
});

test("empty braces are no hash tag, and none can follow them", () => {
  assert.deepEqual(["foo{}{bar}", "foo{bar}{zap}"].map(slotOf), [8363, 5061]);
});

test("a name can be put in any slot, unless it has a hash tag", () => {
  for (const start of ["a:", "a}", "a{", "a{}"]) for (const slot of [0, 77, 16_383]) assert.equal(slotOf(idInSlot(slot, start)), slot);
  assert.deepEqual([idInSlot(slotOf("a"), "{a}:"), idInSlot(0, "{a}:")], ["{a}:", undefined]);
});

test("slots are put together in ranges", () => {
  assert.deepEqual(rangesOf([10, 2, 1, 9, 2, 5]), [[1, 2], [5, 5], [9, 10]]);
});
