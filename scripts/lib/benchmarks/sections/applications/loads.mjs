// node loads.mjs HOST PORT DATABASE LOAD SECONDS
//
// One application with 50 operations under way. Prints a line after its warm-up, and then what it has finished since, as JSON.
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";

const CONCURRENCY = 50;
// Producers pause while so many jobs are unfinished.
const MAX_BACKLOG = 1000;
const WARM_UP_MS = 2000;
const VALUE = "v".repeat(300);

const [host, port, db, load, seconds] = process.argv.slice(2);
const connect = () => new Redis({ host, port: Number(port), db: Number(db), maxRetriesPerRequest: null });
const shared = connect();
let done = 0;
let made = 0;
let errors = 0;
let firstError = "";

/** @param {number} limit */
const below = (limit) => Math.floor(Math.random() * limit);

/** @param {unknown} error */
function fail(error) {
  errors++;
  firstError ||= String(error);
}

/** @param {(caller: number) => Promise<unknown>} step */
function repeat(step) {
  for (let caller = 0; caller < CONCURRENCY; caller++) {
    (async () => {
      for (;;) await step(caller).catch(fail);
    })();
  }
}

/** @param {() => Promise<unknown>} step */
function users(step) {
  repeat(async () => {
    await step();
    done++;
  });
}

/** @param {() => Promise<unknown>} add */
function producers(add) {
  repeat(async () => {
    if (made - done > MAX_BACKLOG) {
      await sleep(5);
    } else {
      made++;
      await add();
    }
  });
}

/** @param {(own: Redis, caller: number) => Promise<void>} take */
function consumers(take) {
  const connections = Array.from({ length: CONCURRENCY }, connect);
  repeat((caller) => take(connections[caller], caller));
}

/**
 * @param {string} prefix
 * @param {number} history The number of finished jobs, which BullMQ keeps by default.
 */
async function bullmq(prefix, history) {
  const queue = new Queue("mail", { connection: shared, prefix });
  for (let first = 0; first < history; first += 1000) {
    const jobs = Array.from({ length: 1000 }, (_, n) => [first + n, `old-${first + n}`]);
    await shared.zadd(`${prefix}:mail:completed`, ...jobs.flat());
  }
  const worker = new Worker("mail", async () => 1, { connection: connect(), prefix, concurrency: CONCURRENCY });
  worker.on("completed", () => done++).on("error", fail);
  producers(() => queue.add("send", { value: VALUE }));
}

/** @type {Record<string, () => void | Promise<void>>} */
const LOADS = {
  bullmq: () => bullmq("bull", 0),
  "bullmq-aged": () => bullmq("bull", 500_000),
  "bullmq-tagged": () => bullmq("{bull}", 0),
  "list-queue"() {
    producers(() => shared.multi().sadd("queues", "default").lpush("queue:default", VALUE).exec());
    consumers(async (own) => {
      if (await own.brpop("queue:urgent", "queue:default", 2)) done++;
    });
  },
  async "stream-queue"() {
    await shared.xgroup("CREATE", "events", "workers", "$", "MKSTREAM");
    producers(() => shared.xadd("events", "MAXLEN", "~", 100_000, "*", "body", VALUE));
    consumers(async (own, caller) => {
      const reply = await own.xreadgroup("GROUP", "workers", String(caller), "COUNT", 1, "BLOCK", 2000, "STREAMS", "events", ">");
      const streams = /** @type {[string, [string, string[]][]][] | null} */ (reply);
      if (streams) {
        await own.xack("events", "workers", streams[0][1][0][0]);
        done++;
      }
    });
  },
  limiter() {
    const limiter = new RateLimiterRedis({ storeClient: shared, points: 1e9, duration: 60 });
    users(() => limiter.consume(below(10_000)));
  },
  window() {
    users(async () => {
      const key = `seen:${below(10_000)}`;
      await shared.multi().incr(key).expire(key, 60).exec();
    });
  },
  sessions() {
    users(async () => {
      const key = `session:${below(10_000)}`;
      await ((await shared.get(key)) ? shared.expire(key, 3600) : shared.set(key, VALUE, "EX", 3600));
    });
  },
  cache() {
    users(() => (below(20) ? shared.get(`page:${below(2000)}`) : shared.set(`page:${below(2000)}`, VALUE, "EX", 3600)));
  },
  async "set-publish"() {
    await connect().subscribe("changes");
    users(async () => {
      const key = `item:${below(10_000)}`;
      await Promise.all([shared.set(key, VALUE), shared.publish("changes", key)]);
    });
  },
};

await LOADS[load]();
await sleep(WARM_UP_MS);
console.log("warm");
const before = done;
await sleep(Number(seconds) * 1000);
console.log(JSON.stringify({ done: done - before, errors, firstError }));
process.exit(0);
