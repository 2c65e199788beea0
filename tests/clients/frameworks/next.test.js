// The application in shop/, built by `next build` and served by two `next start`, which share nothing but the cluster.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { eventually, startCluster } from "../../../clients/node/test/cluster.js";

const SHOP = fileURLToPath(new URL("shop", import.meta.url));
const NEXT = fileURLToPath(new URL("node_modules/next/dist/bin/next", import.meta.url));
const PATIENCE_MS = 60_000;
/** Each path, and the name of its value in the source, which is its tag too. */
const COMMON = { "/fetched": "fetched", "/computed": "computed", "/dynamic": "dynamic" };
const MODES = { classic: { ...COMMON, "/listed/1": "listed", "/api/answer": "answer" }, components: { ...COMMON, "/used": "used" } };

/** The application's database. */
const values = new Map();
let queries = 0;
const source = createServer((request, response) => {
  queries++;
  response.end(values.get(request.url.slice(1)) ?? "first");
});
let cluster;

before(async () => {
  cluster = await startCluster();
  await once(source.listen(0, "127.0.0.1"), "listening");
});
after(async () => {
  source.close();
  source.closeAllConnections();
  await cluster.stop();
});

/** Starts a server with a copy of the build, so that nothing reaches the other through the disk. */
async function start(env, number) {
  const folder = `${SHOP}/../.next-server-${number}`;
  rmSync(folder, { recursive: true, force: true });
  cpSync(SHOP, folder, { recursive: true });
  const server = spawn(process.execPath, [NEXT, "start", "--hostname", "127.0.0.1", "--port", "0"], { cwd: folder, env });
  const ended = once(server, "exit");
  let complaints = "";
  server.stderr.on("data", (text) => (complaints += text));
  const address = await new Promise((resolve, reject) => {
    createInterface(server.stdout).on("line", (line) => line.includes("http://") && resolve(line.match(/http:\/\/[\d.:]+/)[0]));
    ended.then(() => reject(new Error(`next start has ended: ${complaints}`)));
  });
  return {
    complaints: () => complaints,
    async read(path) {
      const response = await fetch(address + path);
      assert.equal(response.status, 200, complaints);
      return { value: (await response.text()).match(/<output>(.*?)<\/output>/)?.[1], cache: response.headers.get("x-nextjs-cache") };
    },
    async revalidate(what) {
      assert.equal((await fetch(`${address}/api/revalidate`, { method: "POST", body: JSON.stringify(what) })).status, 204);
    },
    async stop() {
      server.kill("SIGKILL");
      await ended;
      rmSync(folder, { recursive: true });
    },
  };
}

/** Waits until all these servers show the value without asking the source, and without rendering unless the page is dynamic. */
function allCache(servers, path, value) {
  const isCached = async () => {
    const before = queries;
    const reads = await Promise.all(servers.map((server) => server.read(path)));
    return queries === before && reads.every((read) => read.value === value && (path === "/dynamic" || read.cache === "HIT"));
  };
  return eventually(isCached, `${path} is cached as ${value}`, PATIENCE_MS);
}

for (const [mode, paths] of Object.entries(MODES)) {
  describe(mode, () => {
    const servers = [];
    before(async () => {
      values.clear();
      const places = { CACHE_PORT: String(cluster.port), SOURCE: `http://127.0.0.1:${source.address().port}` };
      const env = { ...process.env, ...places, MODE: mode, NEXT_TELEMETRY_DISABLED: "1" };
      rmSync(`${SHOP}/.next-${mode}`, { recursive: true, force: true });
      await promisify(execFile)(process.execPath, [NEXT, "build"], { cwd: SHOP, env });
      for (const number of [1, 2]) servers.push(await start(env, number));
    });
    after(async () => {
      await Promise.all(servers.map((server) => server.stop()));
      rmSync(`${SHOP}/.next-${mode}`, { recursive: true, force: true });
    });

    for (const [path, name] of Object.entries(paths)) {
      test(`Next.js, ${mode}, ${path} is shared, and revalidateTag and revalidatePath reach the other server`, async () => {
        const [one, other] = servers;
        await allCache([one], path, "first");
        values.set(name, "second");
        await allCache([other], path, "first"); // only the cluster still knows that
        await one.revalidate({ tag: name });
        await allCache([other], path, "second");
        await allCache(servers, path, "second");
        values.set(name, "third");
        await other.revalidate({ path });
        await allCache([one], path, "third");
        await allCache(servers, path, "third");
        assert.deepEqual(servers.map((server) => server.complaints()), ["", ""]);
      });
    }
  });
}
