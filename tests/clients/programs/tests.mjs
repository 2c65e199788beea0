// What the programs' tests share: a line a test (TAP), and an exit code that says whether one failed.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, Redis } from "ioredis";
import { eventually as poll } from "../../../clients/node/test/eventually.js";

/** A single node (NODE=host:port), or a cluster that has this one (CLUSTER_NODE=host:port). */
export function connect() {
  const [host, port] = (process.env.NODE ?? process.env.CLUSTER_NODE).split(":");
  const node = { host, port: Number(port) };
  const patient = { maxRetriesPerRequest: null };
  const db = Number(process.env.QUEUE_DATABASE ?? 0);
  return process.env.NODE ? new Redis({ ...node, ...patient, db }) : new Cluster([node], { redisOptions: patient });
}

const DEADLINE_MS = 30_000;
const tests = [];
export const test = (name, body) => tests.push({ name, body });

export const eventually = (condition, what, withinMs = 45_000) => poll(condition, what, withinMs, EVERY_MS);

const EVERY_MS = 20;
const NOTABLE_MS = 100;

/** Does a step again and again until standard input closes, whatever happens to the cluster, then prints the report that
 * ../failover.py reads. A step gives what is wrong with what it has read, if anything; `lost` lists what is missing at the end. */
export async function loop(step, lost = async () => []) {
  const report = { calls: 0, longest_ms: 0, events: [], stale: [], lost: [] };
  let open = true;
  process.stdin.on("end", () => (open = false)).resume();
  for (let n = 0; open; n++) {
    const [at, start] = [Date.now(), performance.now()];
    let error = null;
    try {
      const wrong = await step(n);
      if (wrong) report.stale.push(wrong);
    } catch (thrown) {
      error = String(thrown.message);
    }
    const took_ms = performance.now() - start;
    report.calls++;
    report.longest_ms = Math.max(report.longest_ms, took_ms);
    if (error || took_ms > NOTABLE_MS) report.events.push({ at, took_ms, error });
    if (n === 0) console.log("running");
    await sleep(EVERY_MS);
  }
  report.lost = await lost();
  process.stdout.write(`${JSON.stringify(report)}\n`, () => process.exit(0));
}

export async function run(deadlineMs = DEADLINE_MS) {
  let failed = 0;
  for (const { name, body } of tests) {
    const late = sleep(deadlineMs, null, { ref: false }).then(() => assert.fail(`not over after ${deadlineMs} ms`));
    try {
      await Promise.race([body(), late]);
      console.log(`ok - ${name}`);
    } catch (error) {
      failed += 1;
      console.log(`not ok - ${name}: ${String(error.message).replaceAll("\n", " ")}`);
    }
  }
  process.exit(failed ? 1 : 0);
}
