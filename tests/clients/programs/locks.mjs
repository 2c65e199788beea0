// usage: NODE=host:port node locks.mjs    redlock: locks that are taken, prolonged and given back by scripts.
// CLUSTER_NODE=host:port: on a cluster. With `loop`, as ../failover.py wants it.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import Redlock, { ResourceLockedError } from "redlock";
import { connect, loop, run, test } from "./tests.mjs";

const client = connect();
const patient = new Redlock([client], { retryCount: -1, retryDelay: 5, retryJitter: 5 });
const hasty = new Redlock([client], { retryCount: 0 });

test("one at a time", async () => {
  let inside = 0;
  let turns = 0;
  const turn = () =>
    patient.using(["shared"], 5_000, async () => {
      assert.equal((inside += 1), 1);
      await sleep(2);
      inside -= 1;
      turns += 1;
    });
  await Promise.all(Array.from({ length: 40 }, turn));
  assert.equal(turns, 40);
});

test("a lock excludes others until it is released, extended or over", async () => {
  const lock = await hasty.acquire(["{two}a", "{two}b"], 4_000);
  await assert.rejects(hasty.acquire(["{two}b"], 300));
  const longer = await lock.extend(60_000);
  await sleep(4_100);
  await assert.rejects(hasty.acquire(["{two}a"], 300));
  await longer.release();
  await hasty.acquire(["{two}b"], 50);
  await sleep(80);
  await (await hasty.acquire(["{two}b"], 1_000)).release();
  await assert.rejects(longer.release());
});

/** A lock in each of three shards. */
const RESOURCES = ["{a}lock", "{b}lock", "{c}lock"];
/** Longer than all faults together: a lock that is gone has been lost. */
const HELD_MS = 3_600_000;

/** Whether a lock could be taken. If the cluster could not tell, that is thrown. */
async function takes(locks, resource) {
  try {
    await locks.acquire([resource], HELD_MS);
    return true;
  } catch (error) {
    const [reason] = (await error.attempts[0]).votesAgainst.values();
    if (reason instanceof ResourceLockedError) return false;
    throw reason;
  }
}

if (process.argv[2] === "loop") {
  const rival = new Redlock([connect()], { retryCount: 0 });
  const held = await Promise.all(RESOURCES.map((resource) => hasty.acquire([resource], HELD_MS)));
  await loop(async (n) => {
    const turn = n % RESOURCES.length;
    const [old, fresh] = [RESOURCES[turn], `${RESOURCES[turn]}:${n}`];
    if (await takes(rival, old)) return `${old}, held from the beginning, was given to another`;
    held[turn] = await held[turn].extend(HELD_MS);
    const lock = await hasty.acquire([fresh], HELD_MS);
    if (await takes(rival, fresh)) return `${fresh}, just taken, was given to another`;
    await lock.release();
    return null;
  });
} else {
  await run();
}
