// A test that fails must not keep its file from ending.
import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually, startLine } from "./cluster.js";
import { clientAt, during } from "./setup.js";

test("a client that is opened after its test has ended does not reconnect for ever", async (t) => {
  const { port } = await startLine(undefined);
  let ended;
  await t.test("a test ends before its client is opened", (inner) => void (ended = inner));
  const client = clientAt(t, port);
  assert.throws(() => during(ended, client), /has ended/);
  await eventually(() => client.status === "end", "the client has ended");
});
