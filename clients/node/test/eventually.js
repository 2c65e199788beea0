import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

/** Polls until `condition()` gives something true, and gives it. */
export async function eventually(condition, what, withinMs = 30_000, pauseMs = 10) {
  const end = performance.now() + withinMs;
  for (;;) {
    const found = await condition();
    if (found) return found;
    assert.ok(performance.now() < end, `not within ${withinMs} ms: ${what}`);
    await sleep(pauseMs);
  }
}
