// Servers for tests, on ports and in folders of their own.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Cluster, Redis } from "ioredis";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const BINARY = process.env.SLOTCAST_BINARY ?? join(process.env.CARGO_TARGET_DIR ?? join(ROOT, "target"), "quick/slotcast");
/** As scripts/cluster has it. */
const TLS_OFFSET = 1_000;

/** Polls until `condition()` gives something true, and gives it. */
export async function eventually(condition, what, withinMs = 30_000) {
  const end = performance.now() + withinMs;
  for (;;) {
    const found = await condition();
    if (found) return found;
    assert.ok(performance.now() < end, `not within ${withinMs} ms: ${what}`);
    await sleep(10);
  }
}

function isFree(port) {
  return new Promise((resolve) => {
    const probe = createServer().once("error", () => resolve(false));
    probe.listen(port, "127.0.0.1", () => probe.close(() => resolve(true)));
  });
}

/** Claims ten ports for as long as this process lives, as `claim` in scripts/lib/clusters.py does: by UDP on the first. */
function claim(first) {
  return new Promise((resolve) => {
    const socket = createSocket("udp4").unref();
    socket.once("error", () => socket.close(() => resolve(false)));
    socket.bind(first, "127.0.0.1", () => resolve(true));
  });
}

/** A port such that `count` from it on are free, and those of TLS and the bus (+ 10,000). Below the ephemeral range. */
export async function freePorts(count) {
  for (;;) {
    const base = 11_000 + 10 * Math.floor(Math.random() * 900);
    if (!(await Promise.all([base, base + TLS_OFFSET, base + 10_000].map(claim))).every(Boolean)) continue;
    const ports = Array.from({ length: count }, (_, n) => [base + n, base + n + TLS_OFFSET, base + n + 10_000]).flat();
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return base;
  }
}

/** Leaves certificates for nodes in a folder, and gives those for a client. */
async function certify(folder) {
  const program = "import certificates, pathlib, sys; certificates.make(pathlib.Path(sys.argv[1]))";
  await promisify(execFile)("python3", ["-c", program, folder], { cwd: join(ROOT, "scripts/lib") });
  const [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map((name) => readFileSync(join(folder, name)));
  return { ca, cert, key };
}

/** Until all shards take writes. A leader keeps to the other nodes' `maxmemory` too, and hears of a change a moment later. */
async function takesWrites(port) {
  const client = new Cluster([{ host: "127.0.0.1", port }]).on("error", () => {});
  const takes = (key) => client.set(key, "", "PX", 1).then(() => true, (error) => assert.match(error.message, /^OOM/));
  try {
    for (const key of ["{a}room", "{b}room", "{c}room"]) await eventually(() => takes(key), `there is room for ${key}`);
  } finally {
    client.disconnect();
  }
}

/** Until each of three nodes leads a shard, as it does a while after a fault. */
async function allLead(port) {
  const node = new Redis(port);
  const leaders = async () => new Set((await node.cluster("SLOTS")).map(([, , [, leader]]) => leader));
  try {
    await eventually(async () => (await leaders()).size === 3, "each node leads a shard", 30_000);
  } finally {
    node.disconnect();
  }
}

/** Three nodes. `run` does what scripts/cluster offers: `await run("kill", 2)`; `limit` bounds their memory, 0: not at all. */
export async function startCluster({ speaksTls = false, flags = "", shards = 3, version } = {}) {
  const folder = mkdtempSync(join(tmpdir(), "slotcast-near-"));
  const port = await freePorts(3);
  const tls = speaksTls ? await certify(folder) : undefined;
  const options = ["--data", folder, "--base-port", String(port), ...(tls ? ["--tls", folder] : []), `--flags=${flags}`];
  const paused = new Set();
  let isLimited = false;
  const run = (...words) => {
    if (words[0] === "pause") paused.add(words[1]);
    else paused.delete(words[1]);
    const env = version ? { ...process.env, SLOTCAST_VERSION: String(version) } : process.env;
    return promisify(execFile)(join(ROOT, "scripts/cluster"), [...options, ...words.map(String)], { env });
  };
  await run("up", ...(shards === 3 ? [] : ["--shards", shards]));
  if (shards >= 3) await allLead(port);
  const stop = async () => {
    await run("down");
    rmSync(folder, { recursive: true, force: true });
  };
  const limit = async (bytes) => {
    isLimited = bytes !== 0;
    const nodes = [0, 1, 2].map((n) => new Redis(port + n));
    for (const node of nodes) {
      await node.config("set", "maxmemory", bytes);
      node.disconnect();
    }
    if (!bytes) await takesWrites(port);
  };
  /** Undoes what a failed test has left: the next one would wait for a paused node for ever. */
  const mend = async () => {
    for (const node of paused) await run("resume", node);
    if (isLimited) await limit(0);
  };
  return { port, securePort: port + TLS_OFFSET, tls, run, limit, mend, allLead: () => allLead(port), stop };
}

function listens(port) {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1", () => socket.end(() => resolve(true)));
    socket.on("error", () => resolve(false));
  });
}

/** One node without a cluster. */
export async function startNode() {
  const folder = mkdtempSync(join(tmpdir(), "slotcast-near-"));
  const port = await freePorts(1);
  const node = spawn(BINARY, ["--port", String(port), "--dir", folder], { stdio: "ignore" });
  const ended = new Promise((resolve) => node.once("exit", resolve));
  const stop = async () => {
    node.kill("SIGKILL");
    await ended;
    rmSync(folder, { recursive: true, force: true });
  };
  await eventually(() => listens(port), "the node listens");
  return { port, stop };
}

/** A way to a port that can fail. `lead(port)`: it goes there from now on; `cut()`: nowhere; `hush()`: what is open says no more. */
export async function startLine(target) {
  const sockets = new Set();
  let isFrozen = false;
  const server = createServer({ noDelay: true }, (near) => {
    if (!target) return near.destroy();
    if (isFrozen) return sockets.add(near.on("error", () => {}));
    const far = connect({ port: target, host: "127.0.0.1", noDelay: true });
    for (const [from, to] of [[near, far], [far, near]]) {
      sockets.add(from);
      from.on("error", () => {}).on("close", () => to.destroy()).pipe(to);
    }
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const lead = (port) => {
    target = port;
    isFrozen = false;
    for (const socket of sockets) socket.destroy();
    sockets.clear();
  };
  const hush = () => sockets.forEach((socket) => socket.unpipe());
  /** New connections say nothing either. */
  const freeze = () => {
    isFrozen = true;
    hush();
  };
  return { port: server.address().port, freeze, lead, cut: () => lead(undefined), hush };
}
