// Builds the application in shop/, and serves copies of the build, so that nothing passes between servers through the disk.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join, relative } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { freePorts } from "../../../clients/node/test/cluster.js";

const ROOT = fileURLToPath(new URL(".", import.meta.url));
const HEADERS = ["cache-control", "content-type", "location", "vary", "x-next-cache-tags", "x-nextjs-cache", "x-nextjs-postponed", "x-nextjs-prerender", "x-nextjs-stale-time"];

export class Site {
  #folder;
  #next;
  #env;
  #servers = 0;
  #stops = [];

  constructor(mode, env) {
    const packages = join(ROOT, mode === "15" ? "next15" : "");
    this.#folder = join(packages, `.next-${mode}`);
    this.#next = join(packages, "node_modules/next/dist/bin/next");
    this.#env = { ...process.env, ...env, ROOT, MODE: mode, NEXT_TELEMETRY_DISABLED: "1", NODE_OPTIONS: `--require "${ROOT}offline.cjs"` };
  }

  async build(env) {
    const cwd = join(this.#folder, "build");
    rmSync(this.#folder, { recursive: true, force: true });
    cpSync(join(ROOT, "shop"), cwd, { recursive: true });
    await promisify(execFile)(process.execPath, [this.#next, "build"], { cwd, env: { ...this.#env, ...env } });
    rmSync(join(cwd, ".next/cache"), { recursive: true, force: true });
  }

  async start(env) {
    const cwd = join(this.#folder, `server-${++this.#servers}`);
    const standalone = join(this.#folder, "build/.next/standalone");
    // A standalone server has its configuration compiled in, and only those files of Next.js that the build has traced.
    const isStandalone = existsSync(standalone) && !env?.BUILT_IN;
    cpSync(isStandalone ? standalone : join(this.#folder, "build"), cwd, { recursive: true, preserveTimestamps: true });
    if (env?.BUILT_IN) removeHandlers(cwd);
    const words = isStandalone ? [join(relative(ROOT, this.#folder), "build/server.js")] : [this.#next, "start", "--hostname", "127.0.0.1"];
    const child = spawn(process.execPath, words, { cwd, env: { ...this.#env, ...env, HOSTNAME: "127.0.0.1", PORT: await freePorts(1) } });
    const ended = once(child, "exit");
    this.#stops.push(() => child.kill("SIGKILL") && ended);
    const server = new Server();
    child.stderr.on("data", (text) => (server.complaints += text));
    server.address = await new Promise((resolve, reject) => {
      createInterface(child.stdout).on("line", (line) => line.includes("http://") && resolve(line.match(/http:\/\/[\d.:]+/)[0]));
      ended.then(() => reject(new Error(`next start has ended: ${server.complaints}`)));
    });
    return server;
  }

  async remove() {
    await Promise.all(this.#stops.map((stop) => stop()));
    rmSync(this.#folder, { recursive: true, force: true });
  }
}

/** The build records its configuration, and some routes read that record instead of next.config.js. */
function removeHandlers(folder) {
  const file = join(folder, ".next/required-server-files.json");
  const handlers = { cacheHandler: undefined, cacheHandlers: { custom: join(folder, "built-in-handler.cjs") } };
  writeFileSync(file, JSON.stringify(JSON.parse(readFileSync(file, "utf8")), (name, value) => (Object.hasOwn(handlers, name) ? handlers[name] : value)));
}

class Server {
  address;
  complaints = "";

  /** `values`: what the answer shows of the source. The rest of a body depends on how its stream was cut, unless it is prerendered. */
  async read(path, options) {
    const response = await fetch(this.address + path, { redirect: "manual", ...options });
    const body = Buffer.from(await response.arrayBuffer()).toString("latin1");
    const headers = Object.fromEntries([...response.headers].filter(([name]) => HEADERS.includes(name)));
    const values = [...new Set(`${body} ${headers.location}`.match(/(?<=[">/])[a-z-]+~\d+(?=["<\\,]|$)/g))].sort();
    return { status: response.status, headers, values, body };
  }

  async post(path, data) {
    const { status, body } = await this.read(path, { method: "POST", body: JSON.stringify(data) });
    assert.ok(status < 300, `${path} has answered ${status}: ${this.complaints}`);
    return body && JSON.parse(body);
  }
}
