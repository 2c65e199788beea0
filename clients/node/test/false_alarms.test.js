// What only looks like an outage takes no shard down, and cancelled requests leave the application's commands alone.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster } from "ioredis";
import { Breaker } from "../src/breaker.js";
import { transact } from "../src/position.js";
import { Transport } from "../src/transport.js";
import { eventually, startCluster, startNode } from "./cluster.js";
import { become, cacheOver, clientAt, during } from "./setup.js";

let node;
before(async () => (node = await startNode()));
after(() => node.stop());

function transportOver(t, client, timeoutMs) {
  const transport = new Transport(client, timeoutMs);
  t.after(() => transport.close());
  return transport;
}

test("a process that stood still takes no shard for down", async (t) => {
  const [transport, breaker] = [transportOver(t, clientAt(t, node.port, { lazyConnect: true }), 1_000), new Breaker()];
  const overdue = transport.send("k", breaker, (to) => to.get("k"));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_200);
  const next = transport.send("k", breaker, (to) => to.get("k"), { timeoutMs: 30_000 });
  await assert.rejects(overdue);
  assert.equal(await next, null);
});

test("nor does a reply that is still arriving", async (t) => {
  const server = createServer((socket) => {
    socket.on("error", () => {}).on("data", (data) => {
      if (!data.includes("large")) return socket.write("+OK\r\n".repeat(String(data).split("*").length - 1));
      socket.write("$1000000\r\n");
      const drip = setInterval(() => socket.write("x"), 20);
      socket.on("close", () => clearInterval(drip));
    });
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const client = clientAt(t, server.address().port, { enableReadyCheck: false, protocol: 2 });
  await client.ping();
  const breaker = new Breaker();
  await assert.rejects(transportOver(t, client, 2_000).send("large", breaker, (to) => to.get("large")), /not answered/);
  assert.equal(breaker.isDown, false);
});

test("the application gets its own replies between cancelled requests", async (t) => {
  const cluster = await startCluster({ shards: 1 });
  t.after(cluster.stop);
  const options = { enableAutoPipelining: true, lazyConnect: true };
  const clients = [clientAt(t, node.port, options), during(t, new Cluster([cluster.port], { ...options, scaleReads: "all" }))];
  for (const client of clients) for (const breaks of [false, true]) {
    const transport = transportOver(t, client, 20);
    const echo = (text) => ["eval", "return ARGV[1]", 1, "k", text];
    await client.del("k");
    const { stream } = transport.routes.nodeOf(0) ?? client;
    stream.pause();
    const [own, cancelled] = [[], []];
    for (let n = 0; n < 12; n++) {
      const ask = (to) => (n % 2 ? to.eval(...echo("ours").slice(1)) : transact(to, echo("ours")));
      cancelled.push(assert.rejects(transport.send("k", new Breaker(), ask, { isRead: n % 3 === 0, once: n % 3 === 1 })));
      own.push(n % 4 ? client.eval(...echo(n).slice(1)) : transact(client, echo(n)).then(([reply]) => reply));
      await sleep(10);
    }
    await Promise.all(cancelled);
    stream[breaks ? "destroy" : "resume"]();
    for (const [n, { value, reason }] of (await Promise.allSettled(own)).entries()) {
      // A Cluster fails pipelines on a broken connection, also without a cache.
      if (reason && breaks && client.isCluster) assert.match(reason.message, /Connection is closed/);
      else assert.equal(reason ?? value, String(n));
    }
    assert.equal(await client.eval(...echo("last").slice(1)), "last");
  }
});

test("the reads of getMany leave together, before it returns", async (t) => {
  const client = clientAt(t, node.port);
  const cache = cacheOver(t, client);
  await become(cache, "first", undefined);
  await eventually(() => client.stream.writableLength === 0, "the socket is idle");
  const [single, gathered] = ["_write", "_writev"].map((name) => t.mock.method(client.stream, name).mock);
  const reads = cache.getMany(["a", "b", "c"]);
  assert.deepEqual([single.callCount(), gathered.callCount(), client.stream.writableCorked], [0, 1, 0]);
  assert.deepEqual(await reads, Array(3).fill(undefined));
});
