// Single servers, on ports and in folders of their own. It imports no package, so tests outside this one can use it.
import { spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { eventually } from "./eventually.js";

export const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const BINARY = process.env.SLOTCAST_BINARY ?? join(process.env.CARGO_TARGET_DIR ?? join(ROOT, "target"), "quick/slotcast");
/** As scripts/cluster has it. */
export const TLS_OFFSET = 1_000;

function isFree(port) {
  return new Promise((resolve) => {
    const probe = createServer().once("error", () => resolve(false));
    probe.listen(port, "127.0.0.1", () => probe.close(() => resolve(true)));
  });
}

/** Claims ten ports for as long as this process lives, as `claim` in scripts/lib/loopback.py does: by UDP on the first. */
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

function listens(port) {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1", () => socket.end(() => resolve(true)));
    socket.on("error", () => resolve(false));
  });
}

/** Starts a node with these directives. Gives a function that kills it. */
export function spawnNode(directives, stderr = "ignore") {
  const words = Object.entries(directives).flatMap(([name, value]) => [`--${name}`, ...[value].flat().map(String)]);
  const node = spawn(BINARY, words, { stdio: ["ignore", "ignore", stderr] });
  const ended = once(node, "exit");
  return async () => {
    node.kill("SIGKILL");
    await ended;
  };
}

/** One node without a cluster. */
export async function startNode() {
  const dir = mkdtempSync(join(tmpdir(), "slotcast-near-"));
  const port = await freePorts(1);
  const kill = spawnNode({ port, dir });
  const stop = async () => {
    await kill();
    rmSync(dir, { recursive: true, force: true });
  };
  await eventually(() => listens(port), "the node listens");
  return { port, stop };
}
