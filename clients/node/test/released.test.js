// Every public name that a release of this package has offered. Add to the lists at a release; never take anything out.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Cluster } from "ioredis";
import { NearCache } from "slotcast-near-cache";

/** What index.d.ts exports, with the members of each class and interface. */
const RELEASED = {
  Options: [
    "maxEntries", "maxBytes", "maxStalenessMs", "ttlMs", "absentTtlMs", "staleForMs", "softTimeoutMs", "hardTimeoutMs", "leaseMs",
    "maxIntents", "codec",
  ],
  Lifetime: ["ttlMs"],
  Loader: [],
  Read: ["value", "source"],
  Sent: [],
  Stats: ["near", "cluster", "loader", "stale", "changes", "flushes", "waiting", "recovered", "overtaken", "dropped", "entries"],
  Events: ["changed", "dropped", "breaker", "loaded", "ended"],
  Store: [],
  WriteBehind: ["set", "delete", "getOrLoad", "key", "run"],
  Scope: ["key", "tagged", "removeByTag", "clear"],
  NearCache: ["constructor", "get", "getOrLoad", "read", "set", "delete", "writeThrough", "writeBehind", "scope", "stats", "close"],
};

/** The same table, read from index.d.ts: an export begins a line, and its members are indented once. */
function declarations() {
  const text = readFileSync(new URL("../index.d.ts", import.meta.url), "utf8");
  const declared = {};
  for (const block of text.split(/^export (?:class|interface|type|function|const) /m).slice(1)) {
    const members = block.matchAll(/^ {2}(?:readonly )?(\w+)/gm);
    declared[block.match(/^\w+/)[0]] = Array.from(members, ([, member]) => member);
  }
  return declared;
}

/** A cache whose client never connects. */
function unconnected(context) {
  const cache = new NearCache(new Cluster([], { lazyConnect: true }));
  context.after(() => cache.close());
  return cache;
}

test("index.d.ts declares every released type and member", () => {
  const declared = declarations();
  const missing = Object.entries(RELEASED).flatMap(([name, members]) =>
    name in declared ? members.filter((member) => !declared[name].includes(member)).map((member) => `${name}.${member}`) : [name],
  );
  assert.deepEqual(missing, []);
});

test("a cache, a scope and a write-behind queue have every released method", (context) => {
  const cache = unconnected(context);
  const instances = { NearCache: cache, Scope: cache.scope("name"), WriteBehind: cache.writeBehind("name") };
  const missing = Object.entries(instances).flatMap(([name, instance]) =>
    RELEASED[name].filter((method) => typeof instance[method] !== "function").map((method) => `${name}.${method}`),
  );
  assert.deepEqual(missing, []);
  assert.ok(cache instanceof EventEmitter);
});

test("stats() has every released counter", (context) => {
  const stats = unconnected(context).stats();
  assert.deepEqual(RELEASED.Stats.filter((counter) => typeof stats[counter] !== "number"), []);
});
