import assert from "node:assert/strict";
import { test } from "node:test";
import calculateSlot from "cluster-key-slot";
import { isRefused } from "../src/errors.js";
import { indexOf, logName, tagOf, transact } from "../src/position.js";

test("every slot has a name for its log", () => {
  for (let slot = 16_383; slot >= 0; slot--) assert.equal(calculateSlot(logName(slot)), slot);
  assert.equal(calculateSlot(`{${tagOf(calculateSlot("a}b"))}}:lease:a}b`), calculateSlot("a}b"));
});

test("an id's index is read", () => {
  assert.equal(indexOf("1234-18446744073709551615"), 1234);
});

test("a transaction that is refused at EXEC fails with the cause", async () => {
  for (const [cause, isFinal] of [["OOM command not allowed", true], ["CLUSTERDOWN The cluster is down", false]]) {
    const reply = Object.assign(new Error(`EXECABORT Transaction discarded because of: ${cause}`), { name: "ReplyError" });
    const client = { multi: () => ({ exec: () => Promise.reject(reply) }) };
    await assert.rejects(transact(client, ["set", "a", 1]), (error) => error.message === cause && isRefused(error) === isFinal);
  }
});
