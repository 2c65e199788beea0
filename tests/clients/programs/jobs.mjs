// usage: NODE=host:port node jobs.mjs    BullMQ: queues whose every step is a script. CLUSTER_NODE=host:port: on a cluster.
// With `loop`, as ../failover.py wants it.
import assert from "node:assert/strict";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { connect, eventually, loop, run, test } from "./tests.mjs";

// The braces keep all keys of BullMQ in one slot.
const common = { connection: connect(), ...(process.env.NODE ? {} : { prefix: "{bull}" }) };

/** A queue of that name with a worker, closed when `body` is over. */
async function working(name, process, options, body) {
  const queue = new Queue(name, common);
  // From the first event on: by default it misses those that come before its first XREAD has arrived.
  const events = new QueueEvents(name, { ...common, lastEventId: "0" });
  await events.waitUntilReady();
  const worker = new Worker(name, process, { ...common, ...options });
  try {
    await body(queue, events, worker);
  } finally {
    await worker.close();
    await Promise.all([queue.close(), events.close()]);
  }
}

test("jobs are done, each once, by several at a time", async () => {
  const done = [];
  await working("sums", async (job) => (done.push(job.data.n), job.data.n * 2), { concurrency: 5 }, async (queue, events) => {
    const jobs = await queue.addBulk(Array.from({ length: 200 }, (_, n) => ({ name: "sum", data: { n } })));
    const results = await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
    assert.deepEqual(results, jobs.map((job) => job.data.n * 2));
    assert.equal(new Set(done).size, 200);
    assert.equal(done.length, 200);
    assert.deepEqual(await queue.getJobCounts("completed", "failed", "wait", "active"), { completed: 200, failed: 0, wait: 0, active: 0 });
  });
});

test("a job that fails is tried again, and counted when it fails for good", async () => {
  const process = async (job) => {
    if (job.name === "never" || job.attemptsMade < 2) throw new Error("not yet");
    return "done";
  };
  await working("retries", process, {}, async (queue, events) => {
    const options = { attempts: 3, backoff: { type: "fixed", delay: 30 } };
    const later = await queue.add("later", {}, options);
    assert.equal(await later.waitUntilFinished(events), "done");
    const never = await queue.add("never", {}, options);
    await assert.rejects(never.waitUntilFinished(events), /not yet/);
    assert.equal(await queue.getFailedCount(), 1);
    assert.equal((await queue.getJob(never.id)).attemptsMade, 3);
  });
});

test("delays, priorities and pauses are kept", async () => {
  const order = [];
  await working("order", async (job) => order.push(job.name), { concurrency: 1 }, async (queue) => {
    await queue.pause();
    await queue.add("late", {}, { delay: 3_000 });
    await queue.add("low", {}, { priority: 9 });
    await queue.add("high", {}, { priority: 1 });
    await queue.add("first", {});
    assert.equal(order.length, 0);
    await queue.resume();
    await eventually(() => order.length === 4, "four jobs are done");
    assert.deepEqual(order, ["first", "high", "low", "late"]);
  });
});

test("a parent waits for its children", async () => {
  const process = async (job) => {
    if (job.name === "child") return job.data.n;
    return Object.values(await job.getChildrenValues()).reduce((sum, n) => sum + n, 0);
  };
  await working("families", process, { concurrency: 4 }, async (queue, events) => {
    const flows = new FlowProducer(common);
    const children = [1, 2, 3].map((n) => ({ name: "child", queueName: "families", data: { n } }));
    const { job } = await flows.add({ name: "parent", queueName: "families", data: {}, children });
    assert.equal(await job.waitUntilFinished(events), 6);
    await flows.close();
  });
});

test("jobs come again on schedule, and duplicates don't", async () => {
  let ticks = 0;
  await working("schedules", async () => (ticks += 1), {}, async (queue) => {
    await queue.upsertJobScheduler("tick", { every: 100 }, { name: "tick" });
    await eventually(() => ticks >= 3, "three ticks");
    assert.ok(await queue.removeJobScheduler("tick"));
    await queue.pause();
    await queue.add("once", {}, { jobId: "same" });
    await queue.add("once", {}, { jobId: "same" });
    assert.equal((await queue.getJobs(["waiting"])).filter((job) => job.id === "same").length, 1);
    await queue.obliterate({ force: true });
    assert.equal((await queue.getJobs()).length, 0);
  });
});

// When the reply that hands a job to the worker dies with its node, ioredis asks again and gets no job or the next one. The first
// stays active until its lock has expired and BullMQ finds it stalled, as on Redis. With the defaults that takes over a minute.
const RECOVERING = { lockDuration: 2_000, stalledInterval: 500, maxStalledCount: 100, runRetryDelay: 500 };
const AT_ONCE = 3;
const FINISHED_MS = 20_000;

/** Has jobs done through all faults. Each one that the queue has acknowledged must be completed in the end. */
async function keepWorking(queue, events, worker) {
  const added = new Map();
  const runs = new Map();
  worker.on("active", (job) => runs.set(job.id, (runs.get(job.id) ?? 0) + 1));
  let trouble = "none";
  worker.on("error", (error) => (trouble = error.message));
  const double = async (n) => {
    const job = await queue.add("double", { n }, { jobId: `job-${n}` });
    added.set(job.id, n);
    const result = await job.waitUntilFinished(events, FINISHED_MS).catch(async (error) => {
      throw new Error(`${job.id} is ${await job.getState()}, the worker's last error: ${trouble}: ${error.message}`);
    });
    return result === n * 2 ? null : `${job.id}: ${result}`;
  };
  const step = async (turn) => {
    const results = await Promise.all(Array.from({ length: AT_ONCE }, (_, n) => double(turn * AT_ONCE + n)));
    return results.find(Boolean);
  };
  const lost = async () => {
    await eventually(async () => (await queue.getJobCountByTypes("wait", "active")) === 0, "no job is left", FINISHED_MS);
    const results = new Map((await queue.getCompleted()).map((job) => [job.id, job.returnvalue]));
    const missing = [...added].filter(([id, n]) => results.get(id) !== n * 2).map(([id]) => `${id} is not completed`);
    if (!process.env.NODE) return missing;
    // A node that lives loses no reply.
    const again = [...runs].filter(([, times]) => times > 1).map(([id, times]) => `${id} ran ${times} times`);
    return [...missing, ...again, ...(trouble === "none" ? [] : [`the worker's error: ${trouble}`])];
  };
  await loop(step, lost);
}

if (process.argv[2] === "loop") {
  await working("loop", async (job) => job.data.n * 2, { ...(process.env.NODE ? {} : RECOVERING), concurrency: AT_ONCE }, keepWorking);
} else {
  await run();
}
