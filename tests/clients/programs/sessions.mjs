// usage: NODE=host:port node sessions.mjs    express-session with connect-redis: a web application that knows its visitors again.
// CLUSTER_NODE=host:port: on a cluster. With `loop`, as ../failover.py wants it.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient, createCluster } from "redis";
import { loop, run, test } from "./tests.mjs";

const url = `redis://${process.env.NODE ?? process.env.CLUSTER_NODE}`;
const client = process.env.NODE ? createClient({ url }) : createCluster({ rootNodes: [{ url }] });
client.on("error", () => {}); // it connects again by itself
await client.connect();

/** An instance of the application; its sessions are in the store, so any of them knows every visitor. */
async function serve() {
  const app = express();
  app.use(session({ store: new RedisStore({ client }), secret: "s", resave: false, saveUninitialized: false, rolling: true }));
  app.get("/visit", (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    if (request.query.seconds) request.session.cookie.maxAge = request.query.seconds * 1000;
    response.json(request.session.visits);
  });
  // By itself express-session saves while it answers, and a visitor is not told if that fails.
  app.get("/saved-visit", (request, response, next) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    request.session.save((error) => (error ? next(error) : response.json(request.session.visits)));
  });
  app.get("/leave", (request, response) => request.session.destroy(() => response.json("bye")));
  app.use((error, request, response, next) => response.headersSent || response.status(500).json(error.message));
  const server = await new Promise((ready) => { const server = app.listen(0, "127.0.0.1", () => ready(server)); });
  return `http://127.0.0.1:${server.address().port}`;
}

/** Somebody who keeps the cookie. */
class Visitor {
  async ask(address) {
    const response = await fetch(address, { headers: this.cookie ? { cookie: this.cookie } : {} });
    this.cookie = response.headers.get("set-cookie")?.split(";")[0] ?? this.cookie;
    const answer = await response.json();
    if (!response.ok) throw new Error(answer);
    return answer;
  }
}

const instances = [await serve(), await serve()];

test("every instance knows every visitor", async () => {
  const visitors = Array.from({ length: 20 }, () => new Visitor());
  for (let visit = 1; visit <= 6; visit++) {
    const counts = await Promise.all(visitors.map((visitor) => visitor.ask(`${instances[visit % 2]}/visit`)));
    assert.deepEqual(counts, visitors.map(() => visit));
  }
  const store = new RedisStore({ client });
  assert.equal(await store.length(), 20);
  await visitors[0].ask(`${instances[0]}/leave`);
  assert.equal((await store.ids()).length, 19);
  assert.equal(await visitors[0].ask(`${instances[1]}/visit`), 1);
});

test("a session ends when its time is over, and each visit prolongs it", async () => {
  const visitor = new Visitor();
  for (let visit = 1; visit <= 3; visit++) {
    assert.equal(await visitor.ask(`${instances[0]}/visit?seconds=6`), visit);
    await sleep(3100);
  }
  await sleep(3100);
  assert.equal(await visitor.ask(`${instances[0]}/visit`), 1);
});

if (process.argv[2] === "loop") {
  const visitor = new Visitor();
  let [seen, failed] = [0, 0];
  await loop(async () => {
    failed += 1; // until it is known to be answered
    const visits = await visitor.ask(`${instances[0]}/saved-visit`);
    const wrong = visits <= seen || visits > seen + failed ? `visit ${visits} after ${seen}, ${failed - 1} failed` : null;
    [seen, failed] = [visits, 0];
    return wrong;
  });
} else {
  await run();
}
