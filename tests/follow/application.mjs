// An application that moves from one server to another: counters, renewed locks, and a BullMQ queue with its worker.
//
//   node application.mjs KIND:PORT KIND:PORT      the source and the target; KIND is plain, sentinel or cluster
//
// Each SIGUSR2 takes it one step on: close the worker, switch to the target, finish all jobs and end.
// It keeps what was acknowledged in state.json. Any error of a write ends it, except the source's refusal at the cutover.
import { once } from "node:events";
import { renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(new URL("../clients/programs/", import.meta.url));
const { Queue, Worker } = require("bullmq");
const { Cluster, Redis } = require("ioredis");

const host = "127.0.0.1";
// Its slot belongs to the master that fails in a cluster.
const QUEUE = "{b}";
const COUNTERS = 8;
const SHORT_MS = 1500;
const LONG_MS = 300_000;
const RENEW = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end return 0";

const state = { step: "source", acknowledged: {}, refused: [], worked: [] };

function open(where) {
  const [kind, port] = where.split(":");
  const address = { host, port: Number(port) };
  const patient = { maxRetriesPerRequest: null, retryStrategy: () => 100 };
  const connection = {
    plain: () => new Redis({ ...address, ...patient }),
    sentinel: () => new Redis({ sentinels: [address], name: "mymaster", ...patient }),
    cluster: () => new Cluster([address], { maxRedirections: 600, slotsRefreshTimeout: 10_000 }),
  }[kind]();
  const queue = new Queue(QUEUE, { connection });
  const work = async (job) => void state.worked.push(job.data.number);
  const worker = new Worker(QUEUE, work, { connection, concurrency: 4, drainDelay: 1, stalledInterval: LONG_MS, lockDuration: LONG_MS });
  for (const each of [connection, queue, worker]) each.on("error", (error) => console.log(error.message));
  return { connection, queue, worker };
}

function report() {
  writeFileSync("state.new", JSON.stringify(state));
  renameSync("state.new", "state.json");
}

async function repeat(name, write) {
  state.acknowledged[name] = 0;
  while (state.step !== "ending") {
    try {
      await write(state.acknowledged[name]);
      state.acknowledged[name]++;
    } catch (error) {
      if (state.step !== "drained" || !/NOREPLICAS|NOPERM/.test(error.message)) throw error;
      state.refused.push(name);
      while (state.step === "drained") await sleep(5);
    }
    await sleep(20);
  }
}

async function count(key, before) {
  const now = await side.connection.incr(key);
  if (now !== before + 1) throw new Error(`${key} is ${now} after ${before + 1} increments`);
}

async function renewLongLock() {
  if (!(await side.connection.eval(RENEW, 1, "lock:long", "mine", LONG_MS))) throw new Error("the lock is lost");
}

// This one runs out at the target whenever the import lags, and at the source during its failover.
async function holdShortLock() {
  for (let token = 0; state.step === "source"; await sleep(50)) {
    if (!(await side.connection.eval(RENEW, 1, "lock:short", token, SHORT_MS))) await side.connection.set("lock:short", ++token, "PX", SHORT_MS);
  }
  await side.connection.del("lock:short");
}

let side = open(process.argv[2]);
await side.connection.set("lock:long", "mine", "PX", LONG_MS);
const shortLock = holdShortLock();
const writers = [
  ...Array.from({ length: COUNTERS }, (_, n) => repeat(`counter:${n}`, (before) => count(`counter:${n}`, before))),
  repeat("renewals", renewLongLock),
  repeat("jobs", (number) => side.queue.add("job", { number }, { delay: number % 5 ? 0 : 700, priority: number % 3, removeOnComplete: 100 })),
];
setInterval(report, 50);

await once(process, "SIGUSR2");
state.step = "draining";
await Promise.all([shortLock, side.worker.close()]);
state.step = "drained";

await once(process, "SIGUSR2");
side.connection.disconnect();
side = open(process.argv[3]);
state.step = "target";

await once(process, "SIGUSR2");
state.step = "ending";
await Promise.all(writers);
while (await side.queue.getJobCountByTypes("waiting", "prioritized", "delayed", "active")) await sleep(50);
report();
process.exit(0);
