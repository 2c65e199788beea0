// Visitors of the service, for the programs that measure it.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { openCache } from "./cache.js";
import { openDatabase } from "./database.js";
import { seed } from "./seed.js";

const CACHE_WAIT_MS = 15_000;
// With a timeout the agent closes an idle connection before the server does, and so sends no request into one that is closing.
const agent = new http.Agent({ keepAlive: true, timeout: 2_000 });

/** One HTTP request; gives status, where the answer came from, and body (parsed JSON or null). */
export function request(url, method = "GET", body = null) {
  return new Promise((resolve, reject) => {
    const sent = http.request(url, { agent, method, headers: body ? { "Content-Type": "application/json" } : {} }, (response) => {
      const chunks = [];
      response.on("data", (chunk) => chunks.push(chunk)).on("error", reject);
      response.on("end", () => {
        const text = Buffer.concat(chunks).toString();
        resolve({ status: response.statusCode, cache: response.headers["x-cache"], body: text ? JSON.parse(text) : null });
      });
    });
    sent.on("error", reject).end(body ? JSON.stringify(body) : undefined);
  });
}

/** Makes a database in a folder of its own, gives `body` its file and the number of products, and removes it. */
export async function withDatabase(body) {
  const folder = mkdtempSync(join(tmpdir(), "products-"));
  try {
    const file = join(folder, "products.db");
    const database = openDatabase(file);
    const products = seed(database);
    database.close();
    return await body(file, products);
  } finally {
    agent.destroy();
    rmSync(folder, { recursive: true, force: true });
  }
}

/** Starts the service as a process of its own, gives `body` its address, and stops it. */
export async function withService(database, cache, body) {
  const service = spawn(process.execPath, [new URL("server.js", import.meta.url).pathname], {
    env: { ...process.env, DATABASE: database, CACHE: cache, PORT: "0" },
    stdio: ["ignore", "pipe", "inherit"],
  });
  const ended = once(service, "exit");
  try {
    const [line] = await Promise.race([once(createInterface(service.stdout), "line"), ended.then(() => ["the service did not start"])]);
    const address = line.match(/http:\S+/)?.[0];
    assert.ok(address, line);
    return await body(address);
  } finally {
    service.kill();
    await ended;
  }
}

/** Empties the cache of products; fails if there is none. */
export async function beginCold(where, products) {
  const cache = openCache(where);
  const late = sleep(CACHE_WAIT_MS).then(() => assert.fail(`no cache answers at ${where}: start one (scripts/cluster up), or set CACHE`));
  await Promise.race([cache.ready(), late]);
  for (let id = 1; id <= products; id += 500) {
    await Promise.all(Array.from({ length: 500 }, (_, i) => cache.forget(`product:${id + i}`)));
  }
  cache.close();
}

/** Product ids as shops see them: few are asked for often, most seldom (Zipf). */
export function popular(count) {
  const weights = Array.from({ length: count }, (_, i) => 1 / (i + 1));
  let sum = 0;
  const steps = weights.map((weight) => (sum += weight));
  return () => {
    const x = Math.random() * sum;
    let [low, high] = [0, count - 1];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (steps[middle] < x) low = middle + 1;
      else high = middle;
    }
    return ((low * 7919) % count) + 1; // popular ones are spread over the ids
  };
}

/**
 * A visitor's connection: a function that asks for a path and gives the status of the answer, and `close`. HTTP by hand, because
 * Node's own client takes more time than the service.
 */
function connect(address) {
  const { hostname, port } = new URL(address);
  const socket = net.connect({ host: hostname, port, noDelay: true }).setEncoding("latin1");
  let [received, answered, failed] = ["", null, null];
  socket.on("data", (text) => {
    received += text;
    const [head, length] = received.match(/^[^]*?content-length: (\d+)[^]*?\r\n\r\n/i) ?? [];
    if (head === undefined || received.length < head.length + Number(length)) return;
    const status = Number(received.slice("HTTP/1.1 ".length, "HTTP/1.1 200".length));
    received = "";
    answered(status);
  });
  socket.on("error", () => {}).on("close", () => failed?.(new Error("the service has closed a visitor's connection")));
  const ask = (path) =>
    new Promise((resolve, reject) => {
      [answered, failed] = [resolve, reject];
      socket.write(`GET ${path} HTTP/1.1\r\nHost: ${hostname}\r\n\r\n`);
    });
  return { ask, close: () => socket.destroy() };
}

/**
 * Visitors who look at one product after the other while `goesOn(requests)` says so. Gives the number of requests, how many there
 * were a second, the database's queries, and the response time (ms) that a share of the requests stayed below.
 */
export async function visit(address, visitors, nextId, goesOn) {
  const queries = async () => (await request(`${address}/stats`)).body.database_queries;
  const before = await queries();
  const times = [];
  let sent = 0;
  const start = performance.now();
  await Promise.all(
    Array.from({ length: visitors }, async () => {
      const { ask, close } = connect(address);
      while (goesOn(sent++)) {
        const asked = performance.now();
        assert.equal(await ask(`/products/${nextId()}`), 200);
        times.push(performance.now() - asked);
      }
      close();
    }),
  );
  const seconds = (performance.now() - start) / 1000;
  times.sort((a, b) => a - b);
  return {
    requests: times.length,
    throughput: times.length / seconds,
    queries: (await queries()) - before,
    below: (share) => times[Math.min(times.length - 1, Math.floor(times.length * share))],
  };
}
