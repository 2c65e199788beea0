// What the last release declared exists at run time. `npm run types` checks the signatures, with the files in released/.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Cluster } from "ioredis";
import { NearCache, PositionFile } from "slotcast-near-cache";
import { KeyvSlotcast } from "slotcast-near-cache/keyv";
import { createHandlers } from "slotcast-near-cache/next";

/** The members of each released class and interface: an export begins a line, and its members are indented once. */
const RELEASED = {};
for (const entry of ["index", "keyv", "next"]) {
  const text = readFileSync(new URL(`released/declarations/${entry}.d.ts`, import.meta.url), "utf8");
  for (const block of text.split(/^export \w+ /m).slice(1)) {
    RELEASED[block.match(/^\w+/)[0]] = Array.from(block.matchAll(/^ {2}(\w+)/gm), ([, member]) => member);
  }
}

/** A cache whose client never connects. */
function unconnected(context) {
  const cache = new NearCache(new Cluster([], { lazyConnect: true }));
  context.after(() => cache.close());
  return cache;
}

test("the objects of all three entry points have every released member", (context) => {
  const cache = unconnected(context);
  const handlers = createHandlers(cache);
  const instances = {
    NearCache: cache, Scope: cache.scope("name"), WriteBehind: cache.writeBehind("name"), Batch: cache.batch(),
    PositionFile: new PositionFile("positions"), KeyvSlotcast: new KeyvSlotcast(cache),
    Handlers: handlers, CacheHandler: handlers.CacheHandler.prototype, UseCacheHandler: handlers.useCacheHandler,
  };
  const missing = Object.entries(instances).flatMap(([name, instance]) =>
    RELEASED[name].filter((member) => !(member in instance)).map((member) => `${name}.${member}`),
  );
  assert.deepEqual(missing, []);
  assert.ok(cache instanceof EventEmitter);
});

test("stats() has every released counter", (context) => {
  const stats = unconnected(context).stats();
  assert.deepEqual(RELEASED.Stats.filter((counter) => typeof stats[counter] !== "number"), []);
});
