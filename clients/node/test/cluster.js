// Clusters for tests. The tests of released packages import all their helpers from this file.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { Cluster, Redis } from "ioredis";
import { eventually } from "./eventually.js";
import { freePorts, ROOT, TLS_OFFSET } from "./servers.js";

export { eventually, freePorts };
export { startLine } from "./proxy.js";
export { startNode } from "./servers.js";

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
