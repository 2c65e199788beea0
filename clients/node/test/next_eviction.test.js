// The tags of Next.js in a full cache. The server recognises them by their shape, so these tests tie the two together.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Entries } from "../src/next_entries.js";
import { startNode } from "./cluster.js";
import { cacheOver, clientAt } from "./setup.js";

const FILLER = "x".repeat(2_000);
const YEARS_S = 2 * 365 * 86_400;
const now = () => performance.timeOrigin + performance.now();

async function site(t, policy) {
  const { port, stop } = await startNode();
  t.after(stop);
  const admin = clientAt(t, port);
  await admin.config("SET", "maxmemory-policy", policy, "maxmemory", "1mb");
  const server = () => new Entries(cacheOver(t, clientAt(t, port)), { name: "next", ttlMs: 86_400_000, now });
  /** Replaces the cache's content six times over, except for one entry, which is put back as if the policy had kept it. */
  async function floodAround(key) {
    const entry = await admin.get(key);
    for (let round = 0; round < 15; round++) {
      await Promise.all(Array.from({ length: 200 }, (_, n) => admin.set(`filler:${round}:${n}`, FILLER, "EX", YEARS_S)));
    }
    assert.ok((await admin.dbsize()) < 1_000, "most keys were evicted");
    await admin.config("SET", "maxmemory", "0");
    await admin.set(key, entry);
  }
  return { server, floodAround };
}

for (const policy of ["allkeys-lru", "allkeys-lfu", "volatile-ttl"]) {
  test(`a page keeps its tags, and a build its registration, under ${policy}`, async (t) => {
    const { server, floodAround } = await site(t, policy);
    const build = { runId: "run", startedAt: now(), register: (id) => (build.registration = id) };
    const first = server();
    await first.history.startOf(build);
    await first.set("page", "html", { tags: ["sale", "_N_T_/layout"], began: now() });
    await floodAround("next:page");
    const later = server();
    assert.deepEqual([(await later.find("page", [])).state, await later.history.startOf(build)], ["fresh", build.startedAt]);
  });

  test(`a revalidated path does not get the old data that other pages keep in use, under ${policy}`, async (t) => {
    const { server, floodAround } = await site(t, policy);
    const first = server();
    await first.set("data", "old", { tags: [], began: now() });
    await first.revalidate(["_N_T_/rare"]);
    await floodAround("next:data");
    const stateAt = async (path) => (await first.find("data", [path])).state;
    assert.deepEqual([await stateAt("_N_T_/rare"), await stateAt("_N_T_/busy")], ["expired", "fresh"]);
  });
}
